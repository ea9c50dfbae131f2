//! Logs what no caller could be given as an error.

use std::fmt::Arguments;
use std::io::{self, Write};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::mutex::locked;

const REPEAT_AFTER: Duration = Duration::from_secs(60);

pub(crate) fn warn(text: Arguments<'_>) {
    if has_logger() {
        log::warn!(target: "sidelock_client", "{text}");
    } else {
        // `eprintln!` panics if stderr is closed.
        writeln!(io::stderr(), "sidelock: {text}").ok();
    }
}

/// `log` has no such query. Its default logger has no fields, which tells it from one that the app has set to `off`.
fn has_logger() -> bool {
    log::max_level() != log::LevelFilter::Off || size_of_val(log::logger()) > 0
}

/// A warning that is written at most once a minute.
pub(crate) struct RareWarning(Mutex<Option<Instant>>);

impl RareWarning {
    pub(crate) const fn new() -> Self {
        Self(Mutex::new(None))
    }

    pub(crate) fn warn(&self, text: Arguments<'_>) {
        let mut warned_at = locked(&self.0);
        if warned_at.is_none_or(|last| last.elapsed() >= REPEAT_AFTER) {
            *warned_at = Some(Instant::now());
            drop(warned_at);
            warn(text);
        }
    }
}
