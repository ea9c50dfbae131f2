//! The HTTP/1.1 server of sidecars, nodes, replays and the injector. They differ in their routes and their `ServerLimits`.

mod charged_body;
mod connection;
mod connection_timeouts;
mod monitored_socket;
mod refusal;
mod request_memory;
mod serve;
mod server_limits;
mod socket;

pub use connection::ClientConnection;
pub use refusal::{check_admitted, method_not_allowed, render_problems};
pub use serve::{Server, ServerTls};
pub use server_limits::ServerLimits;
pub use socket::Listener;
