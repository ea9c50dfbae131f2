//! Serves Redis clients.

use std::io;
use std::sync::Arc;

use bytes::BytesMut;
use futures::future::join_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

use super::connection::Connection;
use super::executor::Executor;
use super::listing::Listing;
use super::reply::Reply;
use super::request::{RequestError, RequestReader};
use sidelock_config::api_token::ApiToken;
use sidelock_config::limits::{REDIS_REQUEST_BYTES_MAX, SHUTDOWN_GRACE};
use sidelock_config::watched_file::WatchedFile;
use sidelock_platform::accept_loop::accept_connections;
use sidelock_platform::connection_limit::{ConnectionLimit, ConnectionSlot};
use sidelock_sidecar::service::Sidecar;

/// Bytes that are read at once. A request is usually much shorter.
const READ_BYTES: usize = 4 * 1_024;
/// Commands of one client that are answered before others get their turn.
const BATCH_MAX: usize = 32;
/// Replies are sent at the latest when there are so many bytes of them.
const OUTPUT_BYTES_MAX: usize = 64 * 1_024;

/// Serves until `closing` is cancelled. All listeners together have at most `sockets_max` connections. Clients must send the
/// token as their password, if there is one.
pub async fn serve(
    listeners: Vec<TcpListener>,
    sockets_max: usize,
    sidecar: Arc<dyn Sidecar>,
    token: Option<Arc<WatchedFile<ApiToken>>>,
    closing: CancellationToken,
) {
    let listing = Arc::new(Listing::new(sidecar.clone()));
    let executor = Arc::new(Executor::new(sidecar));
    let slots = ConnectionLimit::new(sockets_max, 0);
    let accepting = listeners.into_iter().map(|listener| {
        let (executor, token, closing) = (executor.clone(), token.clone(), closing.clone());
        let serve = {
            let (closing, listing) = (closing.clone(), listing.clone());
            move |socket, slot: Arc<ConnectionSlot>| {
                let connection = Connection::new(executor.clone(), listing.clone(), token.clone());
                let closing = closing.clone();
                async move {
                    if let Err(error) = serve_connection(socket, connection, &slot, &closing).await
                    {
                        tracing::debug!(%error, "connection of a Redis client has ended");
                    }
                }
            }
        };
        accept_connections(listener, slots.clone(), SHUTDOWN_GRACE, closing, serve)
    });
    join_all(accepting).await;
}

async fn serve_connection(
    mut socket: TcpStream,
    mut connection: Connection,
    slot: &ConnectionSlot,
    closing: &CancellationToken,
) -> io::Result<()> {
    let mut reader = RequestReader::default();
    let (mut input, mut output) = (BytesMut::new(), BytesMut::new());
    // The connection may have watched keys or queued commands, so it is never closed to make room for another one.
    let _busy = slot.mark_busy();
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
        socket.write_all(&output).await?;
        output.clear();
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
