//! The process's limit on open files. Each connection counts against it.

use std::{fs, io};

use crate::LockError;

/// Linux, macOS and the BSDs agree on these numbers.
const ENFILE: i32 = 23;
const EMFILE: i32 = 24;

/// `None` without /proc: `getrlimit` would need unsafe code, or another dependency.
pub(crate) fn limit() -> Option<usize> {
    let limits = fs::read_to_string("/proc/self/limits").ok()?;
    limits.split_once("Max open files")?.1.split_whitespace().next()?.parse().ok()
}

/// The error for the app, if no further file could be opened.
pub(crate) fn exhaustion(error: &io::Error) -> Option<LockError> {
    let detail = format!("the limit on open files is reached ({error}): raise it, for example with `ulimit -n`");
    (cfg!(unix) && matches!(error.raw_os_error(), Some(ENFILE | EMFILE))).then(|| LockError::unreachable(detail))
}
