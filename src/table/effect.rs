//! The effects of commands: timers to start and messages to send.

use std::sync::Arc;

use crate::claim::{ClaimSummary, EndCause, LockRequest, WaitEdge};
use crate::fleet::hash_slot::HashSlot;
use crate::id::{ClaimRef, DelayNumber, LockName, RenewalNumber, Revision, SessionId};
use crate::lock_class::LockOrderInversion;
use crate::reply::{DelegationGrant, Grant, Refusal};

/// A consequence of a command outside of the table. Effects are in order, and only the leader acts on them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// The leader starts or restarts the timer of this session.
    StartSessionTimer {
        session: SessionId,
        /// The renewal that starts the timer. 0 right after the session was opened.
        renewal: RenewalNumber,
        ttl_ms: u32,
    },
    /// The session has ended. The leader drops its timer and notifies its stream.
    SessionEnded {
        session: SessionId,
        /// [`EndCause::SessionExpired`] or [`EndCause::SessionClosed`].
        cause: EndCause,
    },
    /// A waiting claim was granted.
    Granted(Grant),
    /// A waiting delegation was granted.
    Delegated(DelegationGrant),
    /// Others wait for a delegated lock. Its sidecar returns it once no local claim uses it. Every renewal repeats the
    /// recall until then.
    Recalled {
        claim: ClaimRef,
        revision: Revision,
        /// Whether the sidecar must report now if a local claim uses the lock, because another claim does not wait.
        usage_requested: bool,
        /// The first claim that waits for the lock. `None` if only the semaphore's limit has changed.
        requested_by: Option<ClaimSummary>,
    },
    /// The leader asks a sidecar to return a delegated lock together with the claims that hold it, because somebody
    /// reads the lock. No command has this effect.
    ResolveRequested { claim: ClaimRef },
    /// A claim that does not wait is refused, because the delegated lock is in use.
    Refused {
        claim: ClaimRef,
        revision: Revision,
        refusal: Refusal,
    },
    /// A claim ended, but not by a release of its own session.
    ClaimEnded {
        claim: ClaimRef,
        revision: Revision,
        /// [`EndCause::Broken`] or [`EndCause::Deadlock`].
        cause: EndCause,
        /// With [`EndCause::Deadlock`], the first edges of the cycle.
        cycle: Vec<WaitEdge>,
    },
    /// A claim that held its locks ended without a report of its sidecar, which alone measures durations. The nodes
    /// compute the duration for history.
    UnmeasuredHold {
        /// The revision of the history record that reports the end.
        revision: Revision,
        granted_at: Revision,
        /// How long the claim had held before `granted_at`; see [`crate::command::RetainedClaim::held_ms`].
        held_before_ms: u64,
    },
    /// An app has given a claim up without notice: it cancelled the claim or hung up.
    Abandoned {
        locks: Arc<[LockRequest]>,
        /// The arrival number of a waiter. `None` if the claim was granted, and the grant reached nobody.
        arrival: Option<u64>,
    },
    /// An operator wants the lock back. The sidecar notifies the app and releases the claim.
    BreakRequested { claim: ClaimRef, revision: Revision },
    /// The leader starts the timer of a lock-delay.
    StartDelayTimer {
        lock: LockName,
        number: DelayNumber,
        delay_ms: u32,
    },
    /// Owners take locks of these classes in contradicting orders. Each inversion is reported once.
    OrderInverted(LockOrderInversion),
    /// A durable claim was granted, renewed or revoked, its lock was closed, or it has ended. The nodes time its lease, see
    /// [`crate::state::lock_table::Table::lease_timer`], and notify those who wait for a change.
    DurableChanged(ClaimRef),
    /// The lock of a claim was closed. Its sidecar notifies the app, which has this time to leave.
    LeaveRequested {
        claim: ClaimRef,
        revision: Revision,
        reason: Arc<str>,
        grace_ms: u32,
    },
    /// A claim began or ceased to await consent. The leader times the decision.
    ConsentsChanged,
    /// A prefix was closed or opened. The leader times the grace.
    ClosuresChanged,
    /// A hash slot was closed, opened or given away. The leader times how long slots are closed.
    SlotsChanged,
    /// Somebody may wait to give this closing slot away, and can try again.
    ClosingSlotChanged(HashSlot),
    /// The clusters of the fleet have changed. The nodes send them to the sidecars.
    FleetChanged,
    /// A policy was set or removed. The nodes send all policies to the sidecars.
    PoliciesChanged,
    /// The visible state of this lock changed. Watchers get a notification.
    LockChanged { lock: LockName, revision: Revision },
}

impl Effect {
    /// The claim whose sidecar receives this effect as an event.
    pub fn claim(&self) -> Option<ClaimRef> {
        match self {
            Self::Granted(grant) => Some(grant.claim),
            Self::Delegated(delegated) => Some(delegated.grant.claim),
            Self::Recalled { claim, .. }
            | Self::ResolveRequested { claim }
            | Self::Refused { claim, .. }
            | Self::ClaimEnded { claim, .. }
            | Self::LeaveRequested { claim, .. }
            | Self::BreakRequested { claim, .. } => Some(*claim),
            Self::StartSessionTimer { .. }
            | Self::SessionEnded { .. }
            | Self::UnmeasuredHold { .. }
            | Self::Abandoned { .. }
            | Self::StartDelayTimer { .. }
            | Self::OrderInverted(_)
            | Self::DurableChanged(_)
            | Self::PoliciesChanged
            | Self::ClosuresChanged
            | Self::ConsentsChanged
            | Self::SlotsChanged
            | Self::ClosingSlotChanged(_)
            | Self::FleetChanged
            | Self::LockChanged { .. } => None,
        }
    }
}
