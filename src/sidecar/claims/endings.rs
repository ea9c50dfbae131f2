//! The ways in which a claim ends, and what each means for the app, for the cluster and for the claim's id.

use super::claim::ClaimPhase;
use crate::service::{ClaimReason, ClaimState};
use sidelock_table::claim::EndCause;
use sidelock_table::reply::Refusal;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    /// The app has sent a DELETE. Only this ending starts a minimum hold.
    Deleted,
    /// The app has given up before it learned of a grant.
    GivenBack,
    /// A DELETE has named an id without a claim.
    UnknownId(ClaimReason),
    /// The app has closed the last stream to which the claim was bound.
    StreamClosed,
    /// The sidecar gives up a claim of whose grant no app knows.
    Cancelled(ClaimReason),
    /// The sidecar ends a grant, because its time is over or an operator wants the lock.
    Enforced(EndCause),
    /// The sidecar stops, and no app has used the claim for the time that it was promised.
    Drained,
    /// The cluster has refused the claim.
    Refused(ClaimReason),
    /// The cluster has taken the claim from a live session.
    Removed(ClaimReason),
    /// The claim has ended with the session.
    Lost(ClaimReason),
    /// The cluster reports that a durable claim has ended.
    Reported(EndCause),
}

/// One row of the table in [`Ending::terms`].
#[derive(Debug, Clone, Copy)]
pub struct EndTerms {
    pub state: ClaimState,
    /// `None` if the app has released the claim.
    pub reason: Option<ClaimReason>,
    /// The cause to report to the cluster; `None` if the cluster knows that the claim has ended.
    pub cause: Option<EndCause>,
    /// Whether the id cannot be claimed again.
    pub id_used_up: bool,
}

impl Ending {
    /// The ending in the cluster's report about a durable claim.
    pub fn reported(cause: EndCause, refusal: Option<&Refusal>) -> Self {
        let reason = refusal.map(ClaimReason::of);
        reason.map_or(Self::Reported(cause), Self::Refused)
    }

    /// What this ending means for a claim in this phase.
    pub fn terms(self, phase: &ClaimPhase) -> EndTerms {
        let is_held = matches!(phase, ClaimPhase::Held { .. });
        let unwanted = Some(match phase {
            ClaimPhase::Queued(_) => EndCause::Cancelled,
            // The cluster has granted the claim, or may have in the meantime.
            _ => EndCause::GrantTooLate,
        });
        let lost = |reason| (ClaimState::Lost, Some(reason));
        let ends_hold = |cause| state_after(cause).0 != ClaimState::Cancelled;
        let send = |cause| (state_after(cause), Some(cause), is_held && ends_hold(cause));
        let ((state, reason), cause, id_used_up) = match self {
            Self::Deleted if is_held => send(EndCause::Released),
            Self::Deleted | Self::GivenBack => (cancelled(ClaimReason::Deleted), unwanted, true),
            Self::UnknownId(reason) => (cancelled(reason), None, true),
            Self::StreamClosed if is_held => send(EndCause::StreamClosed),
            Self::StreamClosed => (cancelled(ClaimReason::CallerGone), unwanted, false),
            Self::Cancelled(reason) => (cancelled(reason), unwanted, false),
            Self::Enforced(cause) => send(cause),
            Self::Drained => (
                lost(ClaimReason::Draining),
                Some(EndCause::SessionClosed),
                true,
            ),
            Self::Removed(reason) if is_held => ((ClaimState::Revoked, Some(reason)), None, true),
            Self::Removed(reason) | Self::Refused(reason) => (cancelled(reason), None, false),
            Self::Lost(reason) => (lost(reason), None, is_held),
            Self::Reported(cause) => (state_after(cause), None, ends_hold(cause)),
        };
        EndTerms {
            state,
            reason,
            cause,
            id_used_up,
        }
    }
}

/// The state and the reason that an app sees for a cause in the cluster's history.
pub fn state_after(cause: EndCause) -> (ClaimState, Option<ClaimReason>) {
    match cause {
        EndCause::Released => (ClaimState::Released, None),
        EndCause::LeaseExpired => (ClaimState::Expired, Some(ClaimReason::TtlExpired)),
        EndCause::StreamClosed => (ClaimState::Expired, Some(ClaimReason::StreamClosed)),
        EndCause::Broken => (ClaimState::Revoked, Some(ClaimReason::Broken)),
        EndCause::MaxHold => (ClaimState::Revoked, Some(ClaimReason::MaxHold)),
        EndCause::Cancelled => cancelled(ClaimReason::Deleted),
        EndCause::GrantTooLate => cancelled(ClaimReason::CallerGone),
        EndCause::SessionExpired | EndCause::SessionClosed => cancelled(ClaimReason::SessionLost),
        EndCause::ClusterRestored => cancelled(ClaimReason::ClusterRestored),
        EndCause::Deadlock => cancelled(ClaimReason::Deadlock),
    }
}

fn cancelled(reason: ClaimReason) -> (ClaimState, Option<ClaimReason>) {
    (ClaimState::Cancelled, Some(reason))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_withheld_grant_frees_its_id_unless_the_app_deletes_it() {
        let withheld = ClaimPhase::Withheld { tokens: Vec::new() };
        let too_late = Some(EndCause::GrantTooLate);
        for (ending, cause, id_used_up) in [
            (Ending::Deleted, too_late, true),
            (Ending::GivenBack, too_late, true),
            (Ending::StreamClosed, too_late, false),
            (Ending::Cancelled(ClaimReason::WaitTimeout), too_late, false),
            (
                Ending::Enforced(EndCause::Broken),
                Some(EndCause::Broken),
                false,
            ),
            (Ending::Removed(ClaimReason::Broken), None, false),
            (Ending::Lost(ClaimReason::SessionExpired), None, false),
        ] {
            let terms = ending.terms(&withheld);
            assert_eq!(
                (terms.cause, terms.id_used_up),
                (cause, id_used_up),
                "{ending:?}"
            );
        }
    }
}
