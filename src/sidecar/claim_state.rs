//! The states of a claim and their reasons, with the texts that clients and logs use. The meaning of a text never
//! changes.

use sidelock_table::claim::EndCause;
use sidelock_table::reply::Refusal;

/// The state of a claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClaimState {
    /// The claim waits.
    Queued,
    /// The claim holds its locks.
    Granted,
    /// The claim was granted, but may have lost its locks.
    Jeopardy,
    /// The app released it.
    Released,
    /// The app's lease has ended, or the app has closed the stream to which the claim was bound.
    Expired,
    /// The session of the sidecar was lost.
    Lost,
    /// The claim ended while it waited.
    Cancelled,
    /// An operator has broken the lock.
    Revoked,
}

impl ClaimState {
    pub fn has_ended(self) -> bool {
        !matches!(self, Self::Queued | Self::Granted | Self::Jeopardy)
    }

    /// The text for clients and logs.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Queued => "queued",
            Self::Granted => "granted",
            Self::Jeopardy => "jeopardy",
            Self::Released => "released",
            Self::Expired => "expired",
            Self::Lost => "lost",
            Self::Cancelled => "cancelled",
            Self::Revoked => "revoked",
        }
    }
}

/// Why a claim is in a state that the app did not request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClaimReason {
    /// The app's lease has ended.
    TtlExpired,
    /// The app has closed the stream to which the claim was bound.
    StreamClosed,
    /// The session has expired at the cluster.
    SessionExpired,
    /// The cluster does not know the session any more.
    SessionLost,
    /// The claim has waited as long as requested.
    WaitTimeout,
    /// The caller has closed its connection.
    CallerGone,
    /// No app has read, renewed or watched a claim with `queue` within its TTL.
    Unattended,
    /// A DELETE arrived while the claim waited.
    Deleted,
    /// A DELETE arrived before any PUT.
    DeletedBeforeClaimed,
    /// The claim was chosen to resolve a deadlock.
    Deadlock,
    /// An operator has broken the lock.
    Broken,
    /// The claim has held for as long as its policy allows.
    MaxHold,
    /// The cluster was restored from a backup, which ends all sessions.
    ClusterRestored,
    /// The claim queues once enough validators have agreed.
    AwaitingConsent,
    /// A validator has denied the claim.
    ConsentDenied,
    /// Too few validators have agreed in time.
    ConsentTimeout,
    /// The session's safe deadline has passed, and the cluster has not answered yet.
    DeadlinePassed,
    /// The cluster has refused the claim.
    Refused,
    /// The sidecar stops.
    Draining,
}

impl ClaimReason {
    /// Whether a DELETE has ended the claim before a grant.
    pub fn is_deleted(self) -> bool {
        matches!(self, Self::Deleted | Self::DeletedBeforeClaimed)
    }

    /// Why a claim ends that the cluster has refused.
    pub fn of(refusal: &Refusal) -> Self {
        match refusal {
            Refusal::Deadlock(_) => Self::Deadlock,
            Refusal::ConsentDenied { .. } => Self::ConsentDenied,
            Refusal::ConsentTimeout => Self::ConsentTimeout,
            Refusal::Held { .. }
            | Refusal::LockDelay { .. }
            | Refusal::SemaphoreLimit { .. }
            | Refusal::QueueFull { .. }
            | Refusal::TooManyClaims { .. }
            | Refusal::TableFull { .. }
            | Refusal::TooManyConsents { .. }
            | Refusal::Closed { .. }
            | Refusal::Moved { .. }
            | Refusal::LockOrder { .. }
            | Refusal::Invalid(_)
            | Refusal::Denied { .. } => Self::Refused,
        }
    }

    /// The text for clients and logs.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::TtlExpired => "ttl-expired",
            Self::StreamClosed => "stream-closed",
            Self::SessionExpired => "session-expired",
            Self::SessionLost => "session-lost",
            Self::WaitTimeout => "wait-timeout",
            Self::CallerGone => "caller-gone",
            Self::Unattended => "unattended",
            Self::Deleted | Self::DeletedBeforeClaimed => "deleted",
            Self::Deadlock => "deadlock",
            Self::Broken => "broken",
            Self::MaxHold => "max-hold",
            Self::ClusterRestored => "cluster-restored",
            Self::AwaitingConsent => "awaiting-consent",
            Self::ConsentDenied => "consent-denied",
            Self::ConsentTimeout => "consent-timeout",
            Self::DeadlinePassed => "deadline-passed",
            Self::Refused => "refused",
            Self::Draining => "draining",
        }
    }
}

/// The cause that the cluster records for a reason.
pub fn end_cause(reason: ClaimReason) -> EndCause {
    match reason {
        ClaimReason::TtlExpired => EndCause::LeaseExpired,
        ClaimReason::StreamClosed => EndCause::StreamClosed,
        ClaimReason::SessionExpired | ClaimReason::SessionLost | ClaimReason::DeadlinePassed => {
            EndCause::SessionExpired
        }
        ClaimReason::WaitTimeout
        | ClaimReason::CallerGone
        | ClaimReason::Unattended
        | ClaimReason::Deleted
        | ClaimReason::DeletedBeforeClaimed
        | ClaimReason::Refused
        | ClaimReason::AwaitingConsent
        | ClaimReason::ConsentDenied
        | ClaimReason::ConsentTimeout
        | ClaimReason::Draining => EndCause::Cancelled,
        ClaimReason::Deadlock => EndCause::Deadlock,
        ClaimReason::Broken => EndCause::Broken,
        ClaimReason::MaxHold => EndCause::MaxHold,
        ClaimReason::ClusterRestored => EndCause::ClusterRestored,
    }
}
