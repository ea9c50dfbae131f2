//! Checks that no process that a test has started has panicked.

use std::path::Path;

/// Call this when the process has ended. Does nothing if the test has already failed.
pub fn none_in(log: &Path) {
    if std::thread::panicking() {
        return;
    }
    let text = std::fs::read(log).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let panics: Vec<&str> = text.lines().filter(|it| it.contains("panicked")).collect();
    assert!(
        panics.is_empty(),
        "a process panicked:\n{}",
        panics.join("\n")
    );
}
