//! Prints the logs of a run with the simulated time, if SIDELOCK_LOG has a filter such as `sidelock=info,openraft=warn`.

use std::cell::Cell;
use std::fmt;

use tracing_subscriber::filter::{FilterExt, Targets, filter_fn};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;
use tracing_subscriber::prelude::*;

thread_local! {
    /// The simulated time in microseconds, and the id of the node that runs.
    static CONTEXT: Cell<(u64, u16)> = const { Cell::new((0, 0)) };
}

struct SimulatedTime;

impl FormatTime for SimulatedTime {
    fn format_time(&self, writer: &mut Writer<'_>) -> fmt::Result {
        let (now_us, node_id) = CONTEXT.get();
        write!(writer, "{now_us} n{node_id}")
    }
}

pub fn set_context(now_us: u64, node_id: u16) {
    CONTEXT.set((now_us, node_id));
}

/// Must not be called in the thread of the run, whose random numbers it would change. Spans are left out for the same reason.
pub fn print_if_requested() {
    let Ok(filter) = std::env::var("SIDELOCK_LOG") else {
        return;
    };
    let targets: Targets = filter.parse().expect("a log filter");
    let layer = tracing_subscriber::fmt::layer().with_ansi(false);
    let layer = layer
        .with_timer(SimulatedTime)
        .with_filter(targets.and(filter_fn(|it| it.is_event())));
    // Another test of this process may have been first.
    tracing_subscriber::registry().with(layer).try_init().ok();
}
