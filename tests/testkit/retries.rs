//! Reports the repeated attempts of a test, which CI lists in its summary.

use std::io::Write;

/// Prints `retried: TEST: REASON`. Call this on the test's own thread, which has the test's name.
pub fn report_retry(reason: &str) {
    let thread = std::thread::current();
    let (test, reason) = (thread.name().unwrap_or("?"), reason.replace('\n', " "));
    // libtest may have left a line unfinished. It captures `eprintln!`, but not a direct write.
    let line = format!("\nretried: {test}: {reason}\n");
    std::io::stderr().write_all(line.as_bytes()).ok();
}
