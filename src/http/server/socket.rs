//! The kinds of listeners and sockets: TCP, TLS and Unix.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};

use rustix::net::sockopt;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio_rustls::server::TlsStream;

use sidelock_config::limits;
use sidelock_platform::accept_loop::SocketListener;
use sidelock_platform::os::{OperatingSystem as _, Os};

const UNSENT_BYTES_MAX: u32 = 16 * 1024;

/// A listener for clients.
#[derive(Debug)]
pub enum Listener {
    /// A TCP port.
    Tcp(TcpListener),
    /// A Unix socket.
    Unix(UnixListener),
}

impl From<TcpListener> for Listener {
    fn from(listener: TcpListener) -> Self {
        Self::Tcp(listener)
    }
}

impl From<UnixListener> for Listener {
    fn from(listener: UnixListener) -> Self {
        Self::Unix(listener)
    }
}

/// An accepted connection.
#[derive(Debug)]
pub enum AcceptedSocket {
    /// From a TCP port.
    Tcp(TcpStream),
    /// From a Unix socket.
    Unix(UnixStream),
}

impl SocketListener for Listener {
    type Socket = AcceptedSocket;

    async fn accept(&self) -> io::Result<AcceptedSocket> {
        match self {
            Self::Tcp(listener) => SocketListener::accept(listener)
                .await
                .map(AcceptedSocket::Tcp),
            Self::Unix(listener) => Ok(AcceptedSocket::Unix(listener.accept().await?.0)),
        }
    }
}

/// A socket with a client at the other end.
pub(super) trait ClientSocket: AsyncRead + AsyncWrite + Unpin + Send + 'static {
    /// Whether the client is a process on this machine.
    fn is_local(&self) -> bool;

    fn descriptor(&self) -> BorrowedFd<'_>;
}

impl ClientSocket for UnixStream {
    fn descriptor(&self) -> BorrowedFd<'_> {
        self.as_fd()
    }

    fn is_local(&self) -> bool {
        true
    }
}

impl ClientSocket for TcpStream {
    fn descriptor(&self) -> BorrowedFd<'_> {
        self.as_fd()
    }

    fn is_local(&self) -> bool {
        let (Ok(ours), Ok(theirs)) = (self.local_addr(), self.peer_addr()) else {
            return false;
        };
        let client = theirs.ip().to_canonical();
        client.is_loopback() || client == ours.ip().to_canonical()
    }
}

impl ClientSocket for TlsStream<TcpStream> {
    fn descriptor(&self) -> BorrowedFd<'_> {
        self.get_ref().0.descriptor()
    }

    fn is_local(&self) -> bool {
        self.get_ref().0.is_local()
    }
}

/// The kernel would take megabytes for a client that does not read, and cgroups count them as memory of this process.
pub(super) fn limit_unsent_bytes(socket: &TcpStream) -> io::Result<()> {
    Os::limit_unsent_bytes(socket.as_fd(), UNSENT_BYTES_MAX)
}

/// Makes the kernel probe a silent client. Another machine may disappear without closing its connections.
pub(super) fn enable_keepalive(socket: &impl AsFd) -> io::Result<()> {
    sockopt::set_tcp_keepidle(socket, limits::KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepintvl(socket, limits::KEEPALIVE_INTERVAL)?;
    Os::set_ack_timeout(socket.as_fd(), limits::KEEPALIVE_TIMEOUT)?;
    Ok(sockopt::set_socket_keepalive(socket, true)?)
}
