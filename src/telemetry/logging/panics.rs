//! Logs and counts panics. The runtime catches panics of tasks, so without this only a missing response would show them.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::panic;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use super::output::STDERR;

static COUNT: AtomicU64 = AtomicU64::new(0);

/// Installs the panic hook. Call it once, after logging has started.
pub fn install_hook() {
    panic::set_hook(Box::new(|info| {
        COUNT.fetch_add(1, Ordering::Relaxed);
        let location = info.location().map(ToString::to_string);
        tracing::error!(
            location = location.unwrap_or_default(),
            reason = info.payload_as_str().unwrap_or_default(),
            thread = thread::current().name().unwrap_or_default(),
            "panicked: this is a bug in Sidelock, please report it"
        );
        // Reports panics within the logging itself, with a backtrace if RUST_BACKTRACE is set. The default hook would do the
        // same, but wait for a full pipe.
        let backtrace = Backtrace::capture();
        let text = match backtrace.status() {
            BacktraceStatus::Captured => format!("{info}\n{backtrace}"),
            _ => info.to_string(),
        };
        STDERR.write_line(&text).ok();
        // A panic in a destructor aborts the process as soon as this hook returns.
        STDERR.flush_briefly();
    }));
}

/// The number of panics since the start.
pub fn count() -> u64 {
    COUNT.load(Ordering::Relaxed)
}
