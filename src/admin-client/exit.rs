//! Why an operation has failed. The exit code tells scripts and the keeper whether another attempt can help.

use std::fmt;
use std::io;

use sidelock_config::watched_file::WatchedFileError;

/// The answer is "no", or the command failed for a reason without a code of its own.
pub const FAILED: u8 = 1;
/// Wrong arguments (EX_USAGE of sysexits.h).
pub const USAGE: u8 = 64;
/// No sidecar, no node or no quorum (EX_UNAVAILABLE).
pub const UNAVAILABLE: u8 = 69;

/// Why a command failed.
#[derive(Debug)]
pub struct Failure {
    /// One of the codes above, or one of `sidelock run`.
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

    pub fn failed(message: impl fmt::Display) -> Self {
        Self::new(FAILED, message)
    }

    /// Wrong arguments that clap cannot detect.
    pub fn usage(message: impl fmt::Display) -> Self {
        Self::new(USAGE, message)
    }

    pub fn unavailable(message: impl fmt::Display) -> Self {
        Self::new(UNAVAILABLE, message)
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::new(FAILED, error)
    }
}

impl From<WatchedFileError> for Failure {
    fn from(error: WatchedFileError) -> Self {
        Self::usage(error)
    }
}
