//! How commands end: exit codes that scripts can rely on.

use std::process::ExitCode;

pub use crate::admin_client::exit::{FAILED, Failure, USAGE};
use crate::config::inert_text::escape_lines;
use crate::telemetry::logging::output::STDERR;

pub const OK: u8 = 0;
/// `run` lost the lock while its command was running (EX_TEMPFAIL).
pub const LOCK_LOST: u8 = 75;
/// `run` cannot execute its command. Shells use the same code.
pub const CANNOT_EXECUTE: u8 = 126;
/// `run` cannot find its command. Shells use the same code.
pub const COMMAND_NOT_FOUND: u8 = 127;

/// Prints the message and returns the exit code for the system.
pub fn report(failure: Failure) -> ExitCode {
    if !failure.message.is_empty() {
        // If stderr is closed, `eprintln!` would panic and hide the exit code.
        STDERR
            .write_line(&format!("sidelock: {}", escape_lines(&failure.message)))
            .ok();
    }
    ExitCode::from(failure.exit_code)
}

/// The exit code of a command that ran to its end, or the reason why it failed.
pub type CommandResult = Result<u8, Failure>;
