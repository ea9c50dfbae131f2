//! Serves Redis clients.

use std::sync::Arc;

use futures::future::{BoxFuture, FutureExt, join_all};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

use crate::commands::listing::Listing;
use crate::connections::connection::Connection;
use crate::connections::socket_loop::SocketLoop;
use crate::transactions::executor::Executor;
use sidelock_config::api_token::ApiToken;
use sidelock_config::limits::{REDIS_CONNECTION_BYTES, SHUTDOWN_GRACE};
use sidelock_config::watched_file::WatchedFile;
use sidelock_platform::accept_loop::accept_connections;
use sidelock_platform::connection_limit::{ConnectionLimit, ConnectionSlot};
use sidelock_platform::memory_budget::MemoryBudget;
use sidelock_sidecar::service::Sidecar;

const NO_ROOM: &[u8] =
    b"-ERR max number of clients reached: the sidecar's memory budget is full\r\n";

/// Serves until `closing` is cancelled. All listeners together have at most `sockets_max` connections. Clients must send the
/// token as their password, if there is one.
// Boxed: the body of an `async fn` would be compiled with its caller, which is not optimised.
pub fn serve(
    listeners: Vec<TcpListener>,
    sockets_max: usize,
    sidecar: Arc<dyn Sidecar>,
    token: Option<Arc<WatchedFile<ApiToken>>>,
    closing: CancellationToken,
) -> BoxFuture<'static, ()> {
    let listing = Arc::new(Listing::new(sidecar.clone()));
    let memory = sidecar.memory_budget().clone();
    let executor = Arc::new(Executor::new(sidecar));
    let slots =
        ConnectionLimit::with_budget(sockets_max, 0, memory.clone(), REDIS_CONNECTION_BYTES);
    let accepting = listeners.into_iter().map(|listener| {
        let (executor, token, closing) = (executor.clone(), token.clone(), closing.clone());
        let serve = {
            let (closing, listing, memory) = (closing.clone(), listing.clone(), memory.clone());
            move |socket: TcpStream, slot: Arc<ConnectionSlot>| {
                let address = socket.peer_addr().ok();
                let connection =
                    Connection::new(executor.clone(), listing.clone(), token.clone(), address);
                serve_socket(socket, connection, slot, memory.clone(), closing.clone())
            }
        };
        accept_connections(listener, slots.clone(), SHUTDOWN_GRACE, closing, serve)
    });
    join_all(accepting).map(drop).boxed()
}

/// The connection may have watched keys or queued commands, so it is not closed to make room for another one. The exception is a
/// connection for which the memory budget had no room: it lasts only until its reserved slot is needed.
async fn serve_socket(
    mut socket: TcpStream,
    connection: Connection,
    slot: Arc<ConnectionSlot>,
    memory: MemoryBudget,
    closing: CancellationToken,
) {
    let _busy = slot.mark_busy();
    let served = SocketLoop::new(&mut socket, connection, &memory).run(&closing);
    tokio::select! {
        biased;
        () = served => {}
        // The client may have left, or not read.
        () = slot.close_requested() => drop(socket.try_write(NO_ROOM)),
    }
}
