//! Claims as apps see them: in responses, and in events.

use std::sync::Arc;
use std::time::Duration;

use super::status::SidecarMode;
use crate::claim_state::{ClaimReason, ClaimState};
use sidelock_platform::clock::Instant;
use sidelock_table::claim::{ClaimSummary, LockRequest};
use sidelock_table::id::{ClaimId, OwnerId, Token};
use sidelock_telemetry::blame::Blame;

/// A claim, as the app sees it. Times count from the response and are never too long.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClaimView {
    /// The id.
    pub claim_id: ClaimId,
    /// The id under which others see a durable claim, once the cluster has named it.
    pub shown_id: Option<ClaimId>,
    /// The state.
    pub state: ClaimState,
    /// The reason for the state, if the app did not cause it.
    pub reason: Option<ClaimReason>,
    /// The locks, in the order of the request.
    pub locks: Vec<LockRequest>,
    /// One token for each lock, once the claim is granted.
    pub tokens: Vec<Token>,
    /// Time left of the app's lease, while the claim is live.
    pub expires_in: Option<Duration>,
    /// How long the claim certainly holds, even if the cluster does not answer any more. Only while granted.
    pub safe_for: Option<Duration>,
    /// The same as an instant of this machine's boot clock. Only while granted.
    pub safe_until: Option<Instant>,
    /// How long the claim has waited.
    pub waited: Duration,
    /// Whether the claim was granted without a request to the cluster.
    pub granted_locally: bool,
    /// Whether the claim existed before the request.
    pub replayed: bool,
    /// See [`ClaimRequest::is_durable`].
    pub is_durable: bool,
    /// See [`ClaimRequest::is_candidate`].
    pub is_candidate: bool,
    /// Whether the claim has ended, and a later one may have its id.
    pub is_id_free: bool,
    /// Set while the claim awaits consent: how many validators must agree, and who has agreed.
    pub consents: Option<(u32, Vec<Arc<str>>)>,
    /// Set if an operator has closed the lock.
    pub leave_notice: Option<LeaveNotice>,
    /// Counts the events of the claim, from 1.
    pub revision: u64,
    /// The reason why the claim had to wait, if it had to.
    pub queue_entry: Option<Arc<QueueEntry>>,
    /// The owner.
    pub owner: OwnerId,
    /// The mode of the sidecar.
    pub mode: SidecarMode,
}

impl ClaimView {
    /// Keeps a holder without safe time, as in jeopardy, from renewing in a tight loop.
    const RENEWAL_PAUSE_MIN: Duration = Duration::from_millis(50);

    /// When the app should renew: after a third of the time left, so that two more attempts fit in. `None` without a lease.
    pub fn renew_in(&self) -> Option<Duration> {
        let of_lease = self.expires_in? / 3;
        let of_safe_time = self.safe_for.unwrap_or_default() / 3;
        Some(match self.state {
            ClaimState::Queued => of_lease,
            _ => of_safe_time.max(Self::RENEWAL_PAUSE_MIN).min(of_lease),
        })
    }
}

/// An operator has closed the lock, and asks the holder to leave.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaveNotice {
    /// The reason.
    pub reason: Arc<str>,
    /// When the grace is over.
    pub deadline: Instant,
}

/// The reason why a claim had to wait.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueEntry {
    /// When it was queued.
    pub queued_at: Instant,
    /// Number of claims that were ahead.
    pub claims_ahead: u32,
    /// The position of the lock, among the claim's, under which the claim counts as a waiter.
    pub counted_lock: usize,
    /// Who has blocked the wait, once it is over.
    pub blame: Option<Box<Blame>>,
    /// Whether the leader's report on the wait had arrived by its end.
    pub is_reported: bool,
    /// Until then, a claim that was in the way at the start.
    pub first_blocker: Option<Box<ClaimSummary>>,
}

/// The response to a claim request that was not refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClaimAnswer {
    /// The claim was granted.
    Granted(ClaimView),
    /// The claim had been granted before.
    AlreadyGranted(ClaimView),
    /// The claim waits. Only for requests with `queue`.
    Queued(ClaimView),
}

/// The response to a release.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReleaseAnswer {
    /// The claim has ended.
    Released,
    /// The cluster has not confirmed the release yet. The sidecar sends it until it does.
    Accepted,
}

/// An event of a claim's stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClaimEvent {
    /// Number of the event, which is its `id:` in a stream.
    pub revision: u64,
    /// The kind of the event.
    pub kind: ClaimEventKind,
    /// The claim after the event. It has the time left of the lease only if the state is still the same.
    pub view: ClaimView,
}

/// The kind of a claim's event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClaimEventKind {
    /// The present state. First event of a stream that does not resume.
    State,
    /// The claim waits.
    Queued,
    /// The claim was granted.
    Granted,
    /// The lease was renewed.
    Renewed,
    /// Somebody else wants the lock.
    RecallRequested,
    /// The safe deadline has passed.
    Jeopardy,
    /// The claim was not lost, and has the same tokens.
    Safe,
    /// The session was lost, and the claim with it.
    Lost,
    /// Released by the app.
    Released,
    /// The app's lease has ended, or the app has closed the bound stream.
    Expired,
    /// The claim ended while it waited.
    Cancelled,
    /// An operator broke the lock.
    Revoked,
}
