//! A call, the steps that the leader can ask its driver for, and their results.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use super::delegations::Resolution;
use super::rights::ClaimRights;
use super::wait::{Wait, WaitEnd};
use crate::proposals::next_entry::Proposal;
use sidelock_platform::clock::Instant;
use sidelock_table::command::{Command, Compare, DurableRelease, Transaction};
use sidelock_table::id::{ClaimRef, Revision, SessionId};
use sidelock_table::reply::{DurableReply, Refusal, Reply};
use sidelock_table::team::{Team, TeamClaimId};
use sidelock_wire::convert::durable::DurableRequest;
use sidelock_wire::v1::QueryError;

/// The sidecar that sends a call.
pub struct Caller<R: ?Sized = dyn ClaimRights> {
    /// The name of the sidecar, for requests without a verified identity.
    pub name: Arc<str>,
    /// `None` until the sidecar has reported its name prefix.
    pub team: Option<Team>,
    /// The session that the sidecar's stream is attached to.
    pub session: Option<SessionId>,
    pub rights: R,
}

/// What the driver does next for a call. Unless that ends the call, it then reports the [`Progress`] to the leader. If a
/// step fails, the driver answers with that error.
pub enum Step {
    Reply(DurableReply),
    Fail(QueryError),
    Propose(Proposal),
    /// Make sure that the table contains everything that was acknowledged before now.
    ConfirmLeadership,
    Wait(Wait),
}

pub enum Progress {
    Arrived,
    LeadershipConfirmed,
    /// With the time for which the proposal was queued. No node can have applied it before the end of that time.
    Applied(Reply, Duration),
    Waited(WaitEnd),
}

pub struct Call {
    pub(super) arrived: Instant,
    pub(super) is_confirmed: bool,
    pub(super) stage: Stage,
}

impl Call {
    pub fn new(now: Instant, request: DurableRequest) -> Self {
        Self {
            arrived: now,
            is_confirmed: false,
            stage: Stage::Requested(request),
        }
    }
}

pub(super) enum Stage {
    /// Nothing is decided. After a confirmation or a wait, the leader considers the request anew.
    Requested(DurableRequest),
    Polling(ClaimPoll),
    Taking,
    Renewing(ProposedRenewal),
    /// If the reply shows another claim than the checked one, the release had no effect, and is checked again.
    Releasing(DurableRelease),
    /// A give-back or a vote, whose reply is that of the table.
    Proposed,
    /// The transaction follows these commands, one after the other.
    FreeingKeys(Box<Transaction>, VecDeque<Command>),
    Transacting(Vec<Compare>),
    ResolvingKeys(KeyResolution),
}

pub(super) struct ClaimPoll {
    pub(super) id: TeamClaimId,
    pub(super) after: Revision,
    pub(super) until: Instant,
}

/// What the reply to a renewal depends on.
pub(super) struct ProposedRenewal {
    pub(super) id: TeamClaimId,
    pub(super) claim: ClaimRef,
    /// Why the renewal lacks the requested value.
    pub(super) refusal: Option<Refusal>,
    /// The renewal publishes a value, and leaves the end of the last lease as it is.
    pub(super) only_publishes: bool,
    pub(super) promised_max_ms: u32,
    /// The most of its time in the queue that the reply may add to the promise.
    pub(super) queue_time_max: Duration,
}

pub(super) struct KeyResolution {
    pub(super) resolution: Resolution,
    pub(super) compares: Vec<Compare>,
    pub(super) is_applied: bool,
}
