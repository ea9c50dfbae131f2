//! Values that the JSON of several resources has in common.

use std::time::Duration;

use sidelock_table::claim::EndCause;

/// Whole milliseconds, rounded down: a remaining time must never be overstated.
pub fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// The `state` of a lock.
pub fn lock_state_name(held: bool, closed: bool) -> &'static str {
    match (held, closed) {
        (true, _) => "held",
        (false, true) => "closed",
        (false, false) => "free",
    }
}

/// The `cause` in a history record.
pub fn end_cause_name(cause: EndCause) -> &'static str {
    match cause {
        EndCause::Released => "released",
        EndCause::Cancelled => "cancelled",
        EndCause::LeaseExpired => "lease-expired",
        EndCause::StreamClosed => "stream-closed",
        EndCause::GrantTooLate => "grant-too-late",
        EndCause::SessionExpired => "session-expired",
        EndCause::SessionClosed => "session-closed",
        EndCause::Broken => "broken",
        EndCause::MaxHold => "max-hold",
        EndCause::ClusterRestored => "cluster-restored",
        EndCause::Deadlock => "deadlock",
    }
}
