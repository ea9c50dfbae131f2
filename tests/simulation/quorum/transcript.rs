//! With `SIDELOCK_TRANSCRIPT=1`, a run prints its faults, the frames of the sidecars, and what the apps do.

use std::fmt::Arguments;
use std::sync::LazyLock;

static IS_ENABLED: LazyLock<bool> =
    LazyLock::new(|| std::env::var_os("SIDELOCK_TRANSCRIPT").is_some());

pub fn record(now_us: u64, event: Arguments<'_>) {
    if *IS_ENABLED {
        println!("{now_us} {event}");
    }
}
