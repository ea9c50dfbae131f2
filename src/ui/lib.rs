//! Serves the web page `/ui`, the same on sidecars and nodes. Its files are in `web/` and need no build step.

mod cross_origin;
mod files;
mod index;
mod responses;
mod trace_url;

pub use self::cross_origin::{is_cross_origin, is_loopback_host};
pub use self::index::index;
pub use self::responses::{file_response, overview_stream};
pub use self::trace_url::TraceUrl;
