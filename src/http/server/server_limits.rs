//! The limits in which the servers differ.

use std::time::Duration;

use axum::http::{Method, Uri};

use sidelock_views::problem::Problem;

#[derive(Debug)]
pub struct ServerLimits {
    /// Bytes of the request line and all headers.
    pub head_bytes_max: usize,
    /// Time from the first to the last byte of a request's head.
    pub head_timeout: Duration,
    /// Time between a response and the next request.
    pub idle_timeout: Duration,
    /// How long a client may read nothing of a response. With `None`, only the kernel's limit for TCP applies.
    pub stall_timeout: Option<Duration>,
    /// How often a connection checks these timeouts. They can be late by this much.
    pub check_interval: Duration,
    /// Whether the kernel probes silent clients on other machines.
    pub keepalive: bool,
    /// How long requests may continue after a shutdown has started.
    pub shutdown_grace: Duration,
    /// Whether a request with this method and URI is answered even if all normal connections are in use. Probes are.
    pub fits_reserve: fn(&Method, &Uri) -> bool,
    /// The response for all other requests in that case.
    pub connections_exhausted: fn() -> Problem,
    /// Whether a request renews all claims of a process. A full server avoids closing its connection.
    pub is_renewal: fn(&Uri) -> bool,
}
