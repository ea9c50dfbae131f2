//! An accepted connection, with or without TLS, and the identity of its client.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Sleep, sleep};
use tokio_rustls::TlsStream;
use tokio_util::either::Either;
use tonic::transport::server::Connected;

use sidelock_platform::connection_limit::{BusySlot, ConnectionSlot};

/// The bytes with which every HTTP/2 client starts.
pub(super) const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The client of a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnectionInfo {
    pub address: SocketAddr,
    /// Whether the connection uses TLS.
    pub encrypted: bool,
    /// The verified identity, if the client has sent a certificate.
    pub identity: Option<Arc<str>>,
    /// When the certificate with that identity expires, since 1970.
    pub expires_at: Option<Duration>,
}

/// `Left` without TLS, `Right` with TLS.
pub type PlainOrTls = Either<TcpStream, Box<TlsStream<TcpStream>>>;

#[derive(Debug)]
pub struct Connection {
    stream: PlainOrTls,
    /// Bytes that were taken from the stream before the server got it.
    unread: Bytes,
    info: ConnectionInfo,
    slot: Arc<ConnectionSlot>,
    idle_timeout: Option<IdleTimeout>,
}

impl Connection {
    pub(super) fn new(
        stream: PlainOrTls,
        info: ConnectionInfo,
        slot: &Arc<ConnectionSlot>,
    ) -> Self {
        Self {
            stream,
            unread: Bytes::new(),
            info,
            slot: Arc::clone(slot),
            idle_timeout: None,
        }
    }

    /// The server reads these bytes first.
    pub(super) fn with_unread(self, unread: Bytes) -> Self {
        Self { unread, ..self }
    }

    pub fn info(&self) -> &ConnectionInfo {
        &self.info
    }

    pub fn slot(&self) -> &Arc<ConnectionSlot> {
        &self.slot
    }

    /// Closes the connection if no bytes arrive for `timeout` to twice as long, or if its slot is needed before the HTTP/2
    /// preface has arrived. The HTTP/2 server handles its own timeouts only after the preface. Healthy clients send pings.
    #[must_use]
    pub(super) fn with_idle_timeout(mut self, timeout: Duration) -> Self {
        self.idle_timeout = Some(IdleTimeout {
            timeout,
            timer: Box::pin(sleep(timeout)),
            received: false,
            preface_received: 0,
            busy: None,
        });
        self
    }
}

/// See [`Connection::with_idle_timeout`].
#[derive(Debug)]
struct IdleTimeout {
    timeout: Duration,
    timer: Pin<Box<Sleep>>,
    /// Whether bytes have arrived since the timer started.
    received: bool,
    /// How many bytes of the HTTP/2 preface have arrived.
    preface_received: usize,
    /// Set once the preface is complete. The connection then no longer makes room for others.
    busy: Option<BusySlot>,
}

impl IdleTimeout {
    fn record_bytes(&mut self, bytes: usize, slot: &ConnectionSlot) {
        self.received = true;
        if self.busy.is_none() {
            self.preface_received += bytes;
            self.busy = (self.preface_received >= HTTP2_PREFACE.len()).then(|| slot.mark_busy());
        }
    }

    fn poll_expired(
        &mut self,
        context: &mut Context<'_>,
        slot: &ConnectionSlot,
    ) -> Poll<io::Error> {
        if slot.poll_close_requested(context).is_ready() {
            return Poll::Ready(io::ErrorKind::ConnectionAborted.into());
        }
        loop {
            ready!(self.timer.as_mut().poll(context));
            if !std::mem::take(&mut self.received) {
                return Poll::Ready(io::ErrorKind::TimedOut.into());
            }
            self.timer.set(sleep(self.timeout));
        }
    }
}

impl Connected for Connection {
    type ConnectInfo = ConnectionInfo;

    fn connect_info(&self) -> ConnectionInfo {
        self.info.clone()
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buffer.filled().len();
        let read = if this.unread.is_empty() {
            Pin::new(&mut this.stream).poll_read(context, buffer)
        } else {
            let count = this.unread.len().min(buffer.remaining());
            buffer.put_slice(&this.unread.split_to(count));
            Poll::Ready(Ok(()))
        };
        match &mut this.idle_timeout {
            None => read,
            Some(idle_timeout) if read.is_ready() => {
                idle_timeout.record_bytes(buffer.filled().len() - before, &this.slot);
                read
            }
            Some(idle_timeout) => idle_timeout.poll_expired(context, &this.slot).map(Err),
        }
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(context)
    }
}
