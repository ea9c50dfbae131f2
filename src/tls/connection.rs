//! An accepted connection, with or without TLS, and the identity of its client.

use std::any::Any;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt, MaybeDone, maybe_done};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Sleep, sleep};
use tokio_rustls::TlsStream;
use tokio_util::either::Either;
use tonic::transport::server::Connected;

use super::credentials::Credentials;
use super::trust::ClientChain;
use sidelock_platform::connection_limit::{BusySlot, ConnectionSlot};

/// The bytes with which every HTTP/2 client starts.
pub(super) const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The client of a connection.
#[derive(Debug, Clone)]
pub struct ConnectionInfo {
    pub address: SocketAddr,
    /// Whether the connection uses TLS.
    pub encrypted: bool,
    /// The verified identity, if the client has sent a certificate.
    pub identity: Option<Arc<str>>,
    /// When the certificate with that identity expires, since 1970.
    pub expires_at: Option<Duration>,
    /// The certificates that prove that identity.
    pub chain: Option<Arc<ClientChain>>,
    /// See [`Connection::with_close_guard`].
    pub close_guard: Option<Arc<OnceLock<Box<dyn Any + Send + Sync>>>>,
}

/// `Left` without TLS, `Right` with TLS.
pub type PlainOrTls = Either<TcpStream, Box<TlsStream<TcpStream>>>;

pub struct Connection {
    stream: PlainOrTls,
    /// Bytes that were taken from the stream before the server got it.
    unread: Bytes,
    info: ConnectionInfo,
    slot: Arc<ConnectionSlot>,
    preface: Preface,
    untrusted: Option<MaybeDone<BoxFuture<'static, ()>>>,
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
            preface: Preface::NotNeeded,
            untrusted: None,
        }
    }

    /// The server reads these bytes first.
    pub(super) fn with_unread(self, unread: Bytes) -> Self {
        Self { unread, ..self }
    }

    /// Lets a handler store a value that is dropped when the connection and its requests have ended.
    #[must_use]
    pub fn with_close_guard(mut self) -> Self {
        self.info.close_guard = Some(Arc::default());
        self
    }

    /// Reads fail once the authority of the client's certificate is no longer trusted.
    pub(super) fn close_when_untrusted(
        &mut self,
        credentials: Credentials,
        chain: Arc<ClientChain>,
    ) {
        let peer = self.info.address;
        let untrusted = credentials.until_untrusted(chain).map(move |()| {
            tracing::info!(%peer, "closing a node's connection, whose certificate authority was removed");
        });
        self.untrusted = Some(maybe_done(untrusted.boxed()));
    }

    pub fn info(&self) -> &ConnectionInfo {
        &self.info
    }

    pub fn slot(&self) -> &Arc<ConnectionSlot> {
        &self.slot
    }

    /// Closes the connection if the HTTP/2 preface has not arrived within `timeout`, or if its slot is needed before. The HTTP/2
    /// server handles its own timeouts only after the preface.
    #[must_use]
    pub(super) fn with_preface_timeout(mut self, timeout: Duration) -> Self {
        self.preface = Preface::Awaited {
            timer: Box::pin(sleep(timeout)),
            received: 0,
        };
        self
    }
}

/// See [`Connection::with_preface_timeout`].
#[derive(Debug)]
enum Preface {
    NotNeeded,
    Awaited {
        timer: Pin<Box<Sleep>>,
        /// In bytes.
        received: usize,
    },
    /// The connection no longer makes room for others.
    Complete {
        _busy: BusySlot,
    },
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
        if this
            .untrusted
            .as_mut()
            .is_some_and(|it| it.poll_unpin(context).is_ready())
        {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        let before = buffer.filled().len();
        let read = if this.unread.is_empty() {
            Pin::new(&mut this.stream).poll_read(context, buffer)
        } else {
            let count = this.unread.len().min(buffer.remaining());
            buffer.put_slice(&this.unread.split_to(count));
            Poll::Ready(Ok(()))
        };
        let Preface::Awaited { timer, received } = &mut this.preface else {
            return read;
        };
        if read.is_ready() {
            *received += buffer.filled().len() - before;
            if *received >= HTTP2_PREFACE.len() {
                let _busy = this.slot.mark_busy();
                this.preface = Preface::Complete { _busy };
            }
            return read;
        }
        if this.slot.poll_close_requested(context).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        ready!(timer.as_mut().poll(context));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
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
