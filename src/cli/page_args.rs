//! Options of the commands that serve the web page.

use crate::ui::TraceUrl;

pub const TRACE_URL_VARIABLE: &str = "SIDELOCK_TRACE_URL";

#[derive(Debug, Clone, clap::Args)]
pub struct PageArgs {
    /// URL template for the web page's links to traces, such as `https://jaeger.example.com/trace/{trace_id}`; up to 2048 bytes
    #[arg(long, value_name = "URL", env = TRACE_URL_VARIABLE)]
    trace_url: Option<TraceUrl>,
}

impl PageArgs {
    /// Applies the options to this process.
    pub fn install(&self) {
        if let Some(url) = &self.trace_url {
            url.install();
        }
    }
}
