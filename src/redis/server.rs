//! Serves Redis clients.

use std::io;
use std::sync::Arc;

use bytes::BytesMut;
use futures::future::{BoxFuture, FutureExt, join_all};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

use super::connection::Connection;
use super::executor::{Executor, error_reply};
use super::listing::Listing;
use super::reply::Reply;
use super::request::{RequestError, RequestReader};
use sidelock_config::api_token::ApiToken;
use sidelock_config::limits::{REDIS_CONNECTION_BYTES, REDIS_REQUEST_BYTES_MAX, SHUTDOWN_GRACE};
use sidelock_config::watched_file::WatchedFile;
use sidelock_platform::accept_loop::accept_connections;
use sidelock_platform::connection_limit::{ConnectionLimit, ConnectionSlot};
use sidelock_platform::memory_budget::{MemoryBudget, MemoryUse, Priority, Reservation};
use sidelock_sidecar::service::{Sidecar, Unavailable};

/// Bytes that are read at once. A request is usually much shorter.
const READ_BYTES: usize = 4 * 1_024;
/// Commands of one client that are answered before others get their turn.
const BATCH_MAX: usize = 32;
/// Replies are sent at the latest when there are so many bytes of them.
const OUTPUT_BYTES_MAX: usize = 64 * 1_024;

/// What a connection may keep without a reservation beyond that of its slot.
const FREE_BYTES: usize = 8 * 1_024;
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
            move |socket, slot: Arc<ConnectionSlot>| {
                let connection = Connection::new(executor.clone(), listing.clone(), token.clone());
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
    let reserved = memory.charge(MemoryUse::Redis, 0);
    tokio::select! {
        biased;
        served = serve_connection(&mut socket, connection, reserved, &closing) => {
            if let Err(error) = served {
                tracing::debug!(%error, "connection of a Redis client has ended");
            }
        }
        // The client may have left, or not read.
        () = slot.close_requested() => drop(socket.try_write(NO_ROOM)),
    }
}

async fn serve_connection(
    socket: &mut TcpStream,
    mut connection: Connection,
    mut memory: Reservation,
    closing: &CancellationToken,
) -> io::Result<()> {
    let mut reader = RequestReader::default();
    let (mut input, mut output) = (BytesMut::new(), BytesMut::new());
    loop {
        let mut answered = 0;
        while !connection.is_closing
            && !connection.is_blocked()
            && answered < BATCH_MAX
            && output.len() < OUTPUT_BYTES_MAX
        {
            match reader.read(&mut input) {
                Ok(Some(request)) => {
                    let reply = connection.answer(request).await;
                    reply.write(connection.version, &mut output);
                    answered += 1;
                }
                Ok(None) => break,
                Err(error) => {
                    if error == RequestError::TooLarge {
                        let reply = Reply::error(format_args!("Protocol error: {error}"));
                        reply.write(connection.version, &mut output);
                    }
                    connection.is_closing = true;
                }
            }
        }
        let has_more = answered == BATCH_MAX || output.len() >= OUTPUT_BYTES_MAX;
        let buffers = reader.memory_bytes() + input.len() + output.len();
        let bytes = (buffers + connection.memory_bytes()).saturating_sub(FREE_BYTES);
        // Buffers grow by doubling.
        if let Err(full) = memory.try_resize(2 * bytes, Priority::Normal) {
            // The replies are dropped, so the connection must end.
            let mut refusal = BytesMut::new();
            error_reply(Unavailable::MemoryFull(full).into())
                .write(connection.version, &mut refusal);
            return socket.try_write(&refusal).map(drop);
        }
        socket.write_all(&output).await?;
        memory.shrink(2 * output.len());
        output.clear();
        for buffer in [&mut input, &mut output] {
            if buffer.is_empty() && buffer.try_reclaim(FREE_BYTES + 1) {
                *buffer = BytesMut::new();
            }
        }
        if connection.is_closing {
            return Ok(());
        }
        if has_more {
            // Other clients and the session with the cluster get their turn.
            tokio::task::yield_now().await;
            continue;
        }
        input.reserve(READ_BYTES);
        // Commands that were read get their replies first: the release that ends a drain is one of them.
        tokio::select! {
            biased;
            () = closing.cancelled() => return Ok(()),
            reply = connection.next_wake_up() => reply.write(connection.version, &mut output),
            read = socket.read_buf(&mut input) => {
                if read? == 0 {
                    return Ok(());
                }
            }
        }
        if connection.is_blocked() && input.len() > REDIS_REQUEST_BYTES_MAX {
            let text = format!("a blocked client can send at most {REDIS_REQUEST_BYTES_MAX} bytes");
            Reply::error(text).write(connection.version, &mut output);
            connection.is_closing = true;
        }
    }
}
