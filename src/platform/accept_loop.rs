//! Accepts connections until shutdown, then waits for those that are still open. A failed accept does not end the loop.

use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::sockopt;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::connection_limit::{ConnectionLimit, ConnectionSlot};
use super::os::{OperatingSystem as _, Os};

/// Pause after the system had no file descriptor or memory for a connection.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// The kernel closes a connection whose client acknowledges nothing for this long. It checks when it probes the client, so
/// this can take up to twice as long.
const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(10);

/// A listener for any kind of socket.
pub trait SocketListener {
    type Socket;

    fn accept(&self) -> impl Future<Output = io::Result<Self::Socket>> + Send;
}

impl SocketListener for TcpListener {
    type Socket = TcpStream;

    async fn accept(&self) -> io::Result<Self::Socket> {
        let (socket, _) = Self::accept(self).await?;
        configure_socket(&socket)?;
        Ok(socket)
    }
}

/// Runs `handle` for each connection until `closing` is cancelled. Open connections then have `grace` to finish. The caller
/// has to notify them of the shutdown.
pub async fn accept_connections<L, D>(
    listener: L,
    slots: ConnectionLimit,
    grace: Duration,
    closing: CancellationToken,
    mut handle: impl FnMut(L::Socket, Arc<ConnectionSlot>) -> D,
) where
    L: SocketListener,
    D: Future<Output = ()> + Send + 'static,
{
    let mut connections = JoinSet::new();
    loop {
        let next = async {
            let permit = slots.acquire_socket().await;
            (listener.accept().await, permit)
        };
        tokio::select! {
            () = closing.cancelled() => break,
            Some(_) = connections.join_next(), if !connections.is_empty() => {}
            (socket, permit) = next => match socket {
                Ok(socket) => match slots.admit(permit) {
                    Some(slot) => {
                        let in_reserve = slot.is_in_reserve();
                        connections.spawn(handle(socket, Arc::new(slot)));
                        if in_reserve {
                            // Its request gets an answer before later connections take its slot.
                            tokio::task::yield_now().await;
                        }
                    }
                    None => tracing::warn!("connection refused: all slots are in use; raise the limit of open files"),
                },
                Err(error) => pause_after_error(&error).await,
            },
        }
    }
    drop(listener);
    let finished = async { while connections.join_next().await.is_some() {} };
    if tokio::time::timeout(grace, finished).await.is_err() {
        tracing::debug!("shutdown closes connections that are still open");
    }
}

/// Sets the options of an accepted socket.
///
/// # Errors
/// If the system refuses an option.
pub fn configure_socket(socket: &TcpStream) -> io::Result<()> {
    // Otherwise a small response may wait 40 ms for the client's delayed acknowledgement.
    socket.set_nodelay(true)?;
    set_ack_timeout(socket, UNACKNOWLEDGED_MAX)
}

/// Makes the kernel close the connection if sent bytes stay unacknowledged for this long.
///
/// # Errors
/// If the system refuses the option.
pub fn set_ack_timeout(socket: &TcpStream, timeout: Duration) -> io::Result<()> {
    Os::set_ack_timeout(socket.as_fd(), timeout)
}

/// Makes the kernel probe the peer each second once the connection has been idle for this long. It gives up as
/// [`set_ack_timeout`] says.
///
/// # Errors
/// If the system refuses an option.
pub fn probe_when_idle(socket: &TcpStream, idle: Duration) -> io::Result<()> {
    sockopt::set_tcp_keepidle(socket, idle)?;
    sockopt::set_tcp_keepintvl(socket, Duration::from_secs(1))?;
    Ok(sockopt::set_socket_keepalive(socket, true)?)
}

/// Handles a failed accept. Pauses if the system lacks resources, but not if only the client is gone.
pub async fn pause_after_error(error: &io::Error) {
    let exhausted = [Errno::MFILE, Errno::NFILE, Errno::NOBUFS, Errno::NOMEM];
    let number = error.raw_os_error().map(Errno::from_raw_os_error);
    if number.is_some_and(|number| exhausted.contains(&number)) {
        tracing::warn!(%error, "cannot accept connections");
        tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
    } else {
        tracing::debug!(%error, "a client closed its connection before it was accepted");
    }
}
