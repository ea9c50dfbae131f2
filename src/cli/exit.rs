//! How commands end: exit codes that scripts can rely on, and the error type that carries them.

use std::fmt;
use std::io;
use std::process::ExitCode;

use crate::config::inert_text::escape_lines;
use crate::core::backup::error::BackupError;
use crate::telemetry::logging::output::STDERR;

pub const OK: u8 = 0;
/// The answer is "no", or the command failed for a reason without a code of its own.
pub const FAILED: u8 = 1;
/// Wrong arguments (EX_USAGE of sysexits.h).
pub const USAGE: u8 = 64;
/// No sidecar, no node or no quorum (EX_UNAVAILABLE).
pub const UNAVAILABLE: u8 = 69;
/// `run` lost the lock while its command was running (EX_TEMPFAIL).
pub const LOCK_LOST: u8 = 75;
/// `run` cannot execute its command. Shells use the same code.
pub const CANNOT_EXECUTE: u8 = 126;
/// `run` cannot find its command. Shells use the same code.
pub const COMMAND_NOT_FOUND: u8 = 127;

/// Why a command failed.
#[derive(Debug)]
pub struct Failure {
    /// One of the codes above, or that of a child process.
    pub exit_code: u8,
    /// Printed on stderr. Empty if the exit code is enough.
    pub message: String,
}

impl Failure {
    pub fn new(exit_code: u8, message: impl fmt::Display) -> Self {
        Self {
            exit_code,
            message: message.to_string(),
        }
    }

    /// Wrong arguments that clap cannot detect.
    pub fn usage(message: impl fmt::Display) -> Self {
        Self::new(USAGE, message)
    }

    pub fn unavailable(message: impl fmt::Display) -> Self {
        Self::new(UNAVAILABLE, message)
    }

    /// Prints the message and returns the exit code for the system.
    pub fn report(self) -> ExitCode {
        if !self.message.is_empty() {
            // If stderr is closed, `eprintln!` would panic and hide the exit code.
            STDERR
                .write_line(&format!("sidelock: {}", escape_lines(&self.message)))
                .ok();
        }
        ExitCode::from(self.exit_code)
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::new(FAILED, error)
    }
}

impl From<BackupError> for Failure {
    fn from(error: BackupError) -> Self {
        Self::new(FAILED, error)
    }
}

/// The exit code of a command that ran to its end, or the reason why it failed.
pub type CommandResult = Result<u8, Failure>;
