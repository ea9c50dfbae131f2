//! `sidelock ui`: shows a node's web page to a browser that has no certificate.
//!
//! `proxy` serves the browser. `leader` or `kubectl` tells it where to send the requests.

mod browser;
mod command;
mod kubectl;
mod leader;
mod proxy;

pub use command::{Args, run};
