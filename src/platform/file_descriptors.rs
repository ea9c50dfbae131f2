//! The limit of open files: raises it, and divides it between storage and connections.

use std::io;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::os::{OperatingSystem as _, Os};

/// File descriptors for a process with storage: 256 for table files, and as many for write-ahead logs, snapshots, connections
/// to other nodes and telemetry.
pub const RESERVED_FOR_STORAGE: usize = 512;
/// File descriptors for a process without storage, besides its connections.
pub const RESERVED_WITHOUT_STORAGE: usize = 128;
const LIMIT_MAX: u64 = Os::OPEN_FILES_MAX;

/// Raises the soft limit to the hard limit. Servers call it when they start. A command that starts other programs must not
/// call it: programs that use `select` break if they inherit more than 1,024.
///
/// # Errors
/// If the system refuses. The process can continue with the old limit.
pub fn raise_limit() -> io::Result<()> {
    let limit = getrlimit(Resource::Nofile);
    let most = limit.maximum.unwrap_or(LIMIT_MAX).min(LIMIT_MAX);
    if limit.current.is_none_or(|current| current >= most) {
        return Ok(());
    }
    let current = Some(most);
    setrlimit(Resource::Nofile, Rlimit { current, ..limit }).map_err(io::Error::from)
}

fn soft_limit() -> usize {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(LIMIT_MAX);
    usize::try_from(limit.min(LIMIT_MAX)).unwrap_or(usize::MAX)
}

/// How many sockets clients may have open if `reserved` descriptors are for other purposes. With a very low limit, clients
/// get half of it.
pub fn client_sockets_max(reserved: usize) -> usize {
    unreserved(soft_limit(), reserved)
}

/// How many table files the storage may keep open.
pub fn table_files_max() -> usize {
    let limit = soft_limit();
    (limit - unreserved(limit, RESERVED_FOR_STORAGE)) / 2
}

fn unreserved(limit: usize, reserved: usize) -> usize {
    limit - reserved.min(limit / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_get_at_least_half_of_the_limit() {
        assert_eq!(unreserved(256, RESERVED_FOR_STORAGE), 128);
        assert_eq!(unreserved(1_024, RESERVED_FOR_STORAGE), 512);
        assert_eq!(unreserved(1_024, RESERVED_WITHOUT_STORAGE), 896);
        assert_eq!(unreserved(1 << 20, RESERVED_FOR_STORAGE), (1 << 20) - 512);
    }
}
