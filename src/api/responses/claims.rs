//! JSON of claims.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use sidelock_platform::clock::{BootClock, Clock};
use sidelock_sidecar::service::{ClaimEventKind, ClaimReason, ClaimState, ClaimView, Page};
use sidelock_table::duration::millis;

pub(crate) fn has_ended(state: ClaimState) -> bool {
    match state {
        ClaimState::Queued | ClaimState::Granted | ClaimState::Jeopardy => false,
        ClaimState::Released
        | ClaimState::Expired
        | ClaimState::Lost
        | ClaimState::Cancelled
        | ClaimState::Revoked => true,
    }
}

/// The name of an event. The first event of a stream has the name of the current state, so that a client that listens
/// for `granted` gets it even if the claim was granted before.
pub(crate) fn event_name(kind: ClaimEventKind, state: ClaimState) -> &'static str {
    match kind {
        ClaimEventKind::State => state.as_str(),
        ClaimEventKind::Queued => "queued",
        ClaimEventKind::Granted => "granted",
        ClaimEventKind::Renewed => "renewed",
        ClaimEventKind::RecallRequested => "recall-requested",
        ClaimEventKind::Jeopardy => "jeopardy",
        ClaimEventKind::Safe => "safe",
        ClaimEventKind::Lost => "lost",
        ClaimEventKind::Released => "released",
        ClaimEventKind::Expired => "expired",
        ClaimEventKind::Cancelled => "cancelled",
        ClaimEventKind::Revoked => "revoked",
    }
}

/// A claim: the request for one or more locks and, once granted, the right to hold them. Remaining times count from the
/// moment when the client sent its request.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Claim)]
pub struct ClaimBody<'a> {
    /// The id of the claim. It identifies the holder.
    #[schema(
        min_length = 1,
        max_length = 128,
        pattern = "^[A-Za-z0-9._~-]+$",
        example = "c-7f3a"
    )]
    pub claim_id: &'a str,
    /// Open enum: queued, granted, jeopardy, released, expired, lost, cancelled, revoked.
    #[schema(example = "granted")]
    pub state: &'a str,
    /// Why the claim is in this state, if that is not obvious. Open enum: ttl-expired, stream-closed,
    /// session-expired, session-lost, wait-timeout, caller-gone, unattended, deleted, deadlock,
    /// broken, max-hold, cluster-restored, awaiting-consent, consent-denied, consent-timeout, deadline-passed, refused,
    /// draining.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub reason: Option<&'a str>,
    /// Who has agreed to the claim, while it awaits consent.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub consents: Option<ConsentsBody<'a>>,
    /// How long the claim may stay, if an operator has closed the lock. `reason` is that of the operator then.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub deadline_ms: Option<u64>,
    /// The fencing token. Only a granted claim for a single lock has one here; each lock has its own in `locks`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(
        nullable = false,
        minimum = 1,
        maximum = 9007199254740991_i64,
        example = 42
    )]
    pub token: Option<u64>,
    /// The locks, in the order of the request.
    pub locks: Vec<ClaimLock<'a>>,
    /// The time until the claim expires, unless it is renewed. A holder may rely only on `safe_for_ms`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false, example = 10000)]
    pub expires_in_ms: Option<u64>,
    /// When to renew the claim, whether it holds or waits. Present whenever `expires_in_ms` is.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false, example = 3216)]
    pub renew_in_ms: Option<u64>,
    /// For how long nobody else can get the locks, even if the sidecar never reaches the cluster again. Only an operator
    /// who breaks a lock can end this time early. 0 for a durable claim that another sidecar has taken, or renewed last.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false, example = 9650)]
    pub safe_for_ms: Option<u64>,
    /// The end of `safe_for_ms`, in milliseconds of this machine's CLOCK_BOOTTIME (CLOCK_MONOTONIC on macOS).
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false, example = 86409650)]
    pub safe_until_boottime_ms: Option<u64>,
    /// How long the claim waited, or has been waiting.
    #[schema(example = 0)]
    pub waited_ms: u64,
    /// Whether the sidecar granted the claim without asking the cluster.
    pub local: bool,
    /// Whether this response repeats an earlier one.
    pub replayed: bool,
    /// Whether the claim is durable; absent if it is not.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub durable: Option<bool>,
    /// Open enum: normal, jeopardy, read-only.
    #[schema(example = "normal")]
    pub sidelock_mode: &'a str,
    /// The number of changes of this claim, for `wait_revision`.
    #[schema(minimum = 1, example = 1)]
    pub revision: u64,
}

/// The consent that a claim needs and has.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Consents)]
pub struct ConsentsBody<'a> {
    /// How many validators must agree.
    pub needed: u32,
    /// The identities that have agreed.
    #[serde(borrow)]
    pub given: Vec<&'a str>,
}

/// A lock of a claim.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = ClaimLock)]
pub struct ClaimLock<'a> {
    /// The name of the lock.
    #[schema(min_length = 1, max_length = 512, example = "orders/42")]
    pub name: &'a str,
    /// Open enum: exclusive, shared, semaphore.
    #[schema(example = "exclusive")]
    pub mode: &'a str,
    /// The fencing token of the lock, once the claim is granted.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(
        nullable = false,
        minimum = 1,
        maximum = 9007199254740991_i64,
        example = 42
    )]
    pub token: Option<u64>,
}

impl<'a> From<&'a ClaimView> for ClaimBody<'a> {
    fn from(view: &'a ClaimView) -> Self {
        let token = match view.tokens.as_slice() {
            [token] if view.locks.len() == 1 => Some(token.get()),
            _ => None,
        };
        Self {
            claim_id: view.claim_id.as_str(),
            state: view.state.as_str(),
            reason: match &view.leave_notice {
                Some(notice) if !has_ended(view.state) => Some(&*notice.reason),
                _ => view.reason.map(ClaimReason::as_str),
            },
            consents: view.consents.as_ref().map(|(needed, given)| ConsentsBody {
                needed: *needed,
                given: given.iter().map(AsRef::as_ref).collect(),
            }),
            deadline_ms: view
                .leave_notice
                .as_ref()
                .filter(|_| !has_ended(view.state))
                .map(|notice| millis(notice.deadline.since(BootClock.now()))),
            token,
            locks: view
                .locks
                .iter()
                .enumerate()
                .map(|(index, lock)| ClaimLock {
                    name: lock.name.as_str(),
                    mode: lock.mode.as_str(),
                    token: view.tokens.get(index).map(|token| token.get()),
                })
                .collect(),
            expires_in_ms: view.expires_in.map(millis),
            renew_in_ms: view.renew_in().map(millis),
            safe_for_ms: view.safe_for.map(millis),
            safe_until_boottime_ms: view.safe_until.map(|until| millis(until.since_boot())),
            waited_ms: millis(view.waited),
            local: view.granted_locally,
            replayed: view.replayed,
            durable: view.is_durable.then_some(true),
            sidelock_mode: view.mode.as_str(),
            revision: view.revision,
        }
    }
}

/// A page of claims.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = ClaimList)]
pub struct ClaimList<'a> {
    /// The claims, sorted by id.
    pub items: Vec<ClaimBody<'a>>,
    /// The `cursor` of the next page; absent on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub next_cursor: Option<&'a str>,
}

impl<'a> From<&'a Page<ClaimView>> for ClaimList<'a> {
    fn from(page: &'a Page<ClaimView>) -> Self {
        Self {
            items: page.items.iter().map(ClaimBody::from).collect(),
            next_cursor: page.next_cursor.as_deref(),
        }
    }
}
