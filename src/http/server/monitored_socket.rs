//! A client's socket under hyper. It notices early when the client closes the connection, applies the timeouts, and
//! holds back error responses that hyper makes itself, so that the client gets a problem instead.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use rustix::net::sockopt;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::time::{Sleep, sleep};

use super::connection::ClientConnection;
use super::connection_timeouts::{Activity, ConnectionTimeouts, Timeout};
use super::request_memory::RequestMemory;
use super::server_limits::ServerLimits;
use super::socket::ClientSocket;
use sidelock_config::limits;
use sidelock_platform::clock::{BootClock, Clock, Instant};
use sidelock_platform::memory_budget::MemoryBudget;

/// Every response begins with it.
const FIRST_BYTE: &[u8] = b"H";

/// See the module.
pub(super) struct MonitoredSocket<S> {
    socket: S,
    limits: &'static ServerLimits,
    connection: Arc<ClientConnection>,
    /// The next check of the timeouts or, after a FIN, the end of the grace period.
    timer: Pin<Box<Sleep>>,
    timeouts: ConnectionTimeouts,
    memory: RequestMemory,
    /// Bytes that have arrived before hyper asked for them.
    read_ahead: BytesMut,
    /// Whether hyper waits for bytes. It then notices a close itself, and nobody else may read.
    read_pending: bool,
    /// Whether the client's receive window was full at the last write.
    write_stalled: bool,
    /// Whether the client has sent a FIN.
    fin_received: bool,
    last_received: Instant,
    /// The number of the last request during which bytes were sent.
    answered_request: u32,
    /// Whether [`FIRST_BYTE`] of the next response was sent ahead.
    is_first_byte_sent: bool,
    /// The status of a rejected request that no handler has seen. The response is sent when the connection closes.
    rejected_status: Option<u16>,
}

impl<S: ClientSocket> MonitoredSocket<S> {
    pub(super) fn new(
        socket: S,
        connection: Arc<ClientConnection>,
        limits: &'static ServerLimits,
        memory: &MemoryBudget,
    ) -> Self {
        Self {
            socket,
            limits,
            connection,
            timer: Box::pin(sleep(limits.check_interval)),
            timeouts: ConnectionTimeouts::default(),
            memory: RequestMemory::new(memory),
            read_ahead: BytesMut::new(),
            read_pending: false,
            write_stalled: false,
            fin_received: false,
            last_received: Instant::default(),
            answered_request: 0,
            is_first_byte_sent: false,
            rejected_status: None,
        }
    }

    /// The status of a request that was rejected before a handler saw it.
    pub(super) fn rejected_status(&self) -> Option<u16> {
        self.rejected_status
    }

    fn report_error<T>(&self, error: io::Error) -> io::Result<T> {
        self.connection.handle_socket_error(&error);
        Err(error)
    }

    /// Sends the last bytes and closes the connection. Reads and drops what the client still sends. Otherwise the kernel would
    /// answer unread bytes with a reset, which would destroy our last bytes.
    pub(super) async fn finish(mut self, last_bytes: &[u8]) -> io::Result<()> {
        let unsent = last_bytes.get(usize::from(self.is_first_byte_sent)..);
        self.socket.write_all(unsent.unwrap_or_default()).await?;
        self.socket.shutdown().await?;
        let mut dropped = 0;
        let mut buffer = [0; 4096];
        while !self.fin_received && dropped < limits::LINGER_BYTES_MAX {
            match self.socket.read(&mut buffer).await? {
                0 => self.fin_received = true,
                count => dropped += count,
            }
        }
        Ok(())
    }

    /// A FIN means that the client has left, or that it has closed only its sending side. So this sends the first byte of the
    /// response ahead, and fails if the client's socket rejects that byte. The request then ends before it gets a grant.
    fn probe_after_fin(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        let request = self.connection.request_count();
        if self.answered_request != request
            && !self.write_stalled
            && let Poll::Ready(written) = Pin::new(&mut self.socket).poll_write(cx, FIRST_BYTE)
        {
            (self.answered_request, self.is_first_byte_sent) = (request, written? > 0);
        }
        match self.is_first_byte_sent {
            true => Ok(sockopt::socket_error(self.socket.descriptor())??),
            false => Ok(()),
        }
    }

    /// Reads from the socket, and updates what is known about the client.
    fn poll_socket(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        match ready!(Pin::new(&mut self.socket).poll_read(cx, buf)) {
            Ok(()) if buf.filled().len() > before => {
                self.last_received = BootClock.now();
                let (count, priority) = (
                    buf.filled().len() - before,
                    self.connection.request_priority(),
                );
                if self.memory.on_received(count, priority).is_err() {
                    buf.set_filled(before);
                    return Poll::Ready(Err(io::ErrorKind::OutOfMemory.into()));
                }
            }
            Ok(()) => {
                self.fin_received = true;
                self.connection.set_closed_by_client();
                let grace_end = self.last_received + limits::HALF_CLOSED_GRACE;
                self.timer.set(sleep(grace_end.since(BootClock.now())));
            }
            Err(error) => return Poll::Ready(self.report_error(error)),
        }
        Poll::Ready(Ok(()))
    }

    fn poll_read_buffered(
        &mut self,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.read_ahead.is_empty() {
            let count = self.read_ahead.len().min(buf.remaining());
            buf.put_slice(&self.read_ahead[..count]);
            self.read_ahead.advance(count);
            if self.read_ahead.is_empty() {
                self.read_ahead = BytesMut::new();
            }
        } else if self.fin_received {
            return self.poll_half_closed(cx);
        } else {
            match self.poll_socket(cx, buf) {
                Poll::Ready(read) => read.inspect_err(|error| self.reject_if_too_large(error))?,
                Poll::Pending => return self.poll_timeouts(cx),
            }
            if self.fin_received {
                return self.poll_half_closed(cx);
            }
        }
        let activity = self.activity();
        self.timeouts.on_bytes_received(activity);
        Poll::Ready(Ok(()))
    }

    fn reject_if_too_large(&mut self, error: &io::Error) {
        if error.kind() == io::ErrorKind::OutOfMemory {
            self.rejected_status = Some(429);
        }
    }

    /// Notices that the client has closed the connection while its request is being answered. hyper does not notice:
    /// it stops reading once it has bytes of the next request, even if they are only a line end after the body.
    fn detect_client_close(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if self.read_pending {
            return Ok(());
        }
        let mut bytes = [0; 1024];
        while !self.fin_received && !self.is_read_ahead_full() {
            let mut chunk = ReadBuf::new(&mut bytes);
            match self.poll_socket(cx, &mut chunk) {
                Poll::Ready(read) => read?,
                Poll::Pending => break,
            }
            self.read_ahead.extend_from_slice(chunk.filled());
        }
        let ended = match self.fin_received {
            // Requests that the client sent before the FIN are answered, if that takes no longer than the grace period.
            true if !self.connection.is_request_active() => return Ok(()),
            true => self.poll_half_closed(cx),
            false => self.poll_timeouts(cx),
        };
        match ended {
            Poll::Ready(Ok(())) => Err(io::ErrorKind::ConnectionAborted.into()),
            Poll::Ready(Err(error)) => Err(error),
            Poll::Pending => Ok(()),
        }
    }

    /// Behind a full buffer, a FIN of the client cannot be seen.
    fn is_read_ahead_full(&self) -> bool {
        self.read_ahead.len() >= limits::PIPELINED_BYTES_MAX
    }

    fn activity(&self) -> Activity {
        Activity {
            request_count: self.connection.request_count(),
            request_active: self.connection.is_request_active(),
            write_stalled: self.write_stalled,
            read_ahead_full: self.is_read_ahead_full(),
        }
    }

    /// Completes only with an error.
    fn poll_timeouts(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            ready!(self.timer.as_mut().poll(cx));
            self.timer.set(sleep(self.limits.check_interval));
            let activity = self.activity();
            if let Err(timeout) = self.timeouts.check(self.limits, activity) {
                if timeout == Timeout::Headers {
                    self.rejected_status = Some(408);
                }
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
        }
    }

    /// After a FIN, an active request has a short grace period, for clients that close only their sending side.
    fn poll_half_closed(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.connection.is_request_active() {
            self.probe_after_fin(cx)?;
            ready!(self.timer.as_mut().poll(cx));
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: ClientSocket> AsyncRead for MonitoredSocket<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = self.poll_read_buffered(cx, buf);
        self.read_pending = read.is_pending();
        read
    }
}

impl<S: ClientSocket> AsyncWrite for MonitoredSocket<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    /// Otherwise hyper copies each body into a buffer, which keeps its greatest size for as long as the connection lasts.
    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = &mut *self;
        // During a request, these are bytes of its response, which may contain anything.
        if !this.connection.is_request_active() {
            this.rejected_status = this
                .rejected_status
                .or_else(|| hyper_error_status(bufs.first()?));
        }
        if this.rejected_status.is_some() {
            return Poll::Ready(Ok(bufs.iter().map(|buf| buf.len()).sum()));
        }
        this.answered_request = this.connection.request_count();
        if std::mem::take(&mut this.is_first_byte_sent) {
            return Poll::Ready(Ok(FIRST_BYTE.len()));
        }
        let written = Pin::new(&mut this.socket).poll_write_vectored(cx, bufs);
        this.write_stalled = written.is_pending();
        if written.is_ready() {
            this.timeouts.on_bytes_sent();
            this.memory.on_response(this.read_ahead.len());
        }
        match &written {
            // hyper waits for the end of the grace period, which is not needed once everything is answered.
            Poll::Ready(Ok(_)) if this.fin_received => cx.waker().wake_by_ref(),
            Poll::Ready(Ok(_)) => {}
            Poll::Ready(Err(error)) => this.connection.handle_socket_error(error),
            Poll::Pending => this.detect_client_close(cx)?,
        }
        written
    }

    /// hyper flushes every time it is polled, even if it does not read.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.detect_client_close(cx)?;
        // With TLS, the last bytes of a response wait here.
        let flushed = Pin::new(&mut self.socket).poll_flush(cx);
        self.write_stalled = flushed.is_pending();
        flushed
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}

/// The status of an error response that hyper has made itself: a 4xx without a body. Our own errors have a body.
fn hyper_error_status(buf: &[u8]) -> Option<u16> {
    let status = buf.strip_prefix(b"HTTP/1.1 ")?.get(..3)?;
    if status[0] != b'4' {
        return None;
    }
    let head = std::str::from_utf8(buf).ok()?;
    head.contains("\r\ncontent-length: 0\r\n")
        .then(|| std::str::from_utf8(status).ok()?.parse().ok())?
}
