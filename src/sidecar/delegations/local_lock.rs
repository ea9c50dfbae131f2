//! One lock at this sidecar: its waiters, its holders, and the delegation that the cluster has granted.

use std::collections::VecDeque;
use std::time::Duration;

use super::turn::Turn;
use super::wait_queue::{LocalWaiter, WaitQueue};
use super::waiter_batch::WaiterBatch;
use crate::ids::ClaimKey;
use crate::recovery::record::LatestTokens;
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::clock::Instant;
use sidelock_table::claim::{ClaimInfo, ClaimSummary, EndCause, Mode};
use sidelock_table::command::EndedClaim;
use sidelock_table::delegation::lifecycle::ENDED_CLAIMS_MAX;
use sidelock_table::duration::millis;
use sidelock_table::id::TokenBlock;
use sidelock_table::id::{LockName, Revision, Seq, Token};
use sidelock_table::state::history_tier::HistoryTier;

/// A lock with its queues and its entries in the indexes.
const LOCK_BYTES: usize = 1_536;
const ENDED_CLAIM_BYTES: usize = 256;

/// A claim that holds the lock under the delegation.
#[derive(Debug, Clone, Copy)]
pub struct LocalHolder {
    /// The claim.
    pub key: ClaimKey,
    /// How it holds the lock.
    pub mode: Mode,
    /// Its token.
    pub token: Token,
}

/// The request that was sent for all claims that wait here.
#[derive(Debug, Clone)]
pub struct ClusterRequest {
    /// Number of the request.
    pub seq: Seq,
    /// The claim that the request names.
    pub named_claim: ClaimKey,
    /// Mode of the request.
    pub mode: Mode,
    /// Whether the cluster may queue the request.
    pub may_be_queued: bool,
    /// The cluster has applied the request, but did not list it when a stream attached. So the reply that is still to
    /// come is outdated.
    pub missing_in_snapshot: bool,
    /// A recall that arrived before the grant, and whether it asks if the lock is in use.
    pub early_recall: Option<bool>,
}

/// The part of the lock's local state that the cluster knows.
#[derive(Debug)]
pub enum LocalLockState {
    /// Nothing. The lock is to be requested.
    Unrequested,
    /// Nothing yet. The request waits to be sent.
    RequestPending,
    /// The request was sent and is not answered.
    Requested(ClusterRequest),
    /// The request is in the cluster's queue.
    Queued {
        /// The request.
        request: ClusterRequest,
        /// Claims that were ahead at that time.
        claims_ahead: u32,
        /// One of these claims.
        blocked_by: Option<Box<ClaimSummary>>,
        batch: WaiterBatch,
    },
    /// The lock is delegated to this sidecar.
    Delegated(Delegation),
}

/// A delegation.
#[derive(Debug)]
pub struct Delegation {
    /// Number of the delegation.
    pub seq: Seq,
    /// Revision of the grant.
    pub revision: Revision,
    /// Exclusive, or shared with other sidecars.
    pub mode: Mode,
    /// The token of the grant, until a claim uses it.
    pub first_token: Option<Token>,
    /// Tokens for further claims.
    pub token_block: TokenBlock,
    /// Tokens for the time when the first block is used up.
    pub spare_token_block: TokenBlock,
    /// Whether more tokens were requested.
    pub refill_requested: bool,
    /// How many tokens to request next. Zero if the cluster has none left.
    pub refill_size: u32,
    /// Whether a claim of another sidecar waits for the lock.
    pub is_recalled: bool,
    /// Whether the cluster has requested a report if the lock is in use.
    pub usage_requested: bool,
    pub latest_tokens: LatestTokens,
    /// Claims that were granted without a request to the cluster.
    pub local_grants: u64,
    /// The latest and the most notable claims that have held under the delegation and ended.
    pub ended_claims: VecDeque<EndedClaim>,
    /// Set if the delegation serves waiters of the cluster's queue, and no others.
    pub turn: Option<Turn>,
}

/// One lock at this sidecar.
#[derive(Debug)]
pub struct LocalLock {
    name: LockName,
    /// The state that the cluster knows.
    pub state: LocalLockState,
    /// Claims that hold the lock.
    pub holders: Vec<LocalHolder>,
    wait_queue: WaitQueue,
    /// Waiting claims whose callers were not notified yet that they wait.
    new_waiters: VecDeque<ClaimKey>,
    /// Since when the delegation is retained without being used.
    pub idle_since: Option<Instant>,
    /// When the last holder ended.
    pub freed_at: Option<Instant>,
    /// What the lock takes of the memory budget.
    pub(super) charged_bytes: usize,
}

/// A claim that gets the lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LocalGrant {
    /// The claim.
    pub key: ClaimKey,
    /// Its token.
    pub token: Token,
    /// Whether the claim was granted without a request to the cluster.
    pub without_request: bool,
}

/// The end of a claim that held under a delegation, for the history.
#[derive(Debug, Clone)]
pub struct EndReport {
    /// The claim.
    pub claim_info: ClaimInfo,
    /// Why it ended.
    pub cause: EndCause,
    /// How long it waited.
    pub waited: Duration,
    /// How long it held.
    pub held: Duration,
    /// When it ended.
    pub ended_at: Instant,
}

impl Delegation {
    /// A delegation that was just granted.
    pub fn new(
        request: &ClusterRequest,
        revision: Revision,
        first_token: Token,
        token_block: TokenBlock,
        refill_size: u32,
    ) -> Self {
        Self {
            seq: request.seq,
            revision,
            mode: request.mode,
            first_token: Some(first_token),
            token_block,
            spare_token_block: TokenBlock::default(),
            refill_requested: false,
            refill_size,
            is_recalled: request.early_recall.is_some(),
            usage_requested: request.early_recall == Some(true),
            latest_tokens: LatestTokens::default(),
            local_grants: 0,
            ended_claims: VecDeque::new(),
            turn: None,
        }
    }

    /// How many tokens to request now, if few are left.
    pub fn take_refill_size(&mut self) -> Option<u32> {
        let is_low = self.tokens_left() < u64::from(self.refill_size) / 16;
        let is_due = is_low
            && !self.refill_requested
            && !self.is_recalled
            && self.spare_token_block.is_empty();
        self.refill_requested |= is_due;
        is_due.then_some(self.refill_size)
    }

    /// The newer half stays in any case, so that history also has the latest claims. Of an incident, the longest hold goes last.
    fn drop_dullest_claim(&mut self) {
        let older = self.ended_claims.iter().take(ENDED_CLAIMS_MAX / 2 + 1);
        let weights = older.map(|it| {
            let tier = HistoryTier::of_hold(it.cause, it.waited_ms, it.held_ms);
            (tier != HistoryTier::Routine).then_some(it.held_ms)
        });
        if let Some((_, index)) = weights.zip(0..).min() {
            self.ended_claims.remove(index);
        }
    }

    fn tokens_left(&self) -> u64 {
        self.token_block.len() + self.spare_token_block.len()
    }

    fn take_token(&mut self, mode: Mode) -> Option<(Token, bool)> {
        let first = self.first_token.take();
        let without_request = first.is_none();
        // The cluster issued the first token for a claim in the delegation's own mode, and `verify` relies on that.
        let token = match first.filter(|_| mode == self.mode) {
            Some(first) => first,
            None => {
                if self.token_block.is_empty() {
                    self.token_block = std::mem::take(&mut self.spare_token_block);
                }
                self.token_block.pop_first()?
            }
        };
        self.local_grants += u64::from(without_request);
        self.latest_tokens.record(token, mode);
        Some((token, without_request))
    }
}

impl LocalLock {
    /// A lock that nobody waits for yet.
    pub fn new(name: LockName) -> Self {
        Self {
            name,
            state: LocalLockState::Unrequested,
            holders: Vec::new(),
            wait_queue: WaitQueue::default(),
            new_waiters: VecDeque::new(),
            idle_since: None,
            freed_at: None,
            charged_bytes: 0,
        }
    }

    /// An estimate of its memory, without its live claims.
    pub(super) fn footprint(&self) -> usize {
        let ended = self
            .delegation()
            .into_iter()
            .flat_map(|it| &it.ended_claims);
        let ended = ended.map(|claim| ENDED_CLAIM_BYTES + claim.info.text_bytes());
        let turn = self.turn().map_or(0, Turn::footprint);
        LOCK_BYTES + self.name.as_str().len() + ended.sum::<usize>() + turn
    }

    /// The app's name for the lock.
    pub fn name(&self) -> &LockName {
        &self.name
    }

    /// Adds a claim to the queue.
    pub fn enqueue(&mut self, now: Instant, key: ClaimKey, mode: Mode, priority: u8) {
        self.wait_queue.push(now, key, mode, priority);
        self.new_waiters.push_back(key);
    }

    /// See [`WaitQueue::record_give_up`].
    pub fn record_give_up(&mut self, now: Instant, key: ClaimKey) {
        self.wait_queue.record_give_up(now, key);
    }

    /// Removes a claim. True if it held the lock.
    pub fn remove(&mut self, key: ClaimKey) -> bool {
        let count = self.holders.len();
        self.holders.retain(|holder| holder.key != key);
        self.wait_queue.remove(key);
        self.new_waiters.retain(|waiter| *waiter != key);
        self.holders.len() < count
    }

    /// Notes the end of a holder for the history of the delegation.
    pub fn record_end(&mut self, key: ClaimKey, report: EndReport) {
        let holder = self
            .holders
            .iter()
            .find(|holder| holder.key == key)
            .copied();
        let (Some(holder), Some(delegation)) = (holder, self.delegation_mut()) else {
            return;
        };
        if delegation.ended_claims.len() == ENDED_CLAIMS_MAX && delegation.turn.is_none() {
            delegation.drop_dullest_claim();
        }
        delegation.ended_claims.push_back(EndedClaim {
            info: report.claim_info,
            mode: holder.mode,
            token: holder.token,
            cause: report.cause,
            waited_ms: millis(report.waited),
            granted_at_ms: report
                .ended_at
                .as_millis()
                .saturating_sub(millis(report.held)),
            held_ms: millis(report.held),
        });
    }

    /// The state is not known to the cluster any more: all waiting claims are new again.
    pub fn reset(&mut self) {
        self.state = LocalLockState::Unrequested;
        self.new_waiters = self.waiting_claims().collect();
        // The sidecar does not see what happens to the lock elsewhere.
        self.freed_at = None;
    }

    /// The cluster has granted the request as a delegation. From now on, reads find the claims that wait here.
    pub fn delegate(&mut self, delegation: Delegation) {
        let before = std::mem::replace(&mut self.state, LocalLockState::Delegated(delegation));
        if let LocalLockState::Queued { batch, .. } = before {
            let waits = |key: &ClaimKey| self.wait_queue.get(*key).is_some();
            self.new_waiters
                .extend(batch.into_unanswered().filter(waits));
        }
    }

    /// The batch, while the request is queued.
    pub fn batch_mut(&mut self) -> Option<&mut WaiterBatch> {
        match &mut self.state {
            LocalLockState::Queued { batch, .. } => Some(batch),
            _ => None,
        }
    }

    /// Whether a waiting claim is in a [`WaiterBatch`].
    pub fn is_batched(&self, key: ClaimKey) -> bool {
        matches!(&self.state, LocalLockState::Queued { request, .. } if request.named_claim != key)
    }

    /// Waiting claims in order of arrival.
    pub fn waiting_claims(&self) -> impl Iterator<Item = ClaimKey> + '_ {
        self.wait_queue.iter().map(|waiter| waiter.key)
    }

    /// How many claims wait.
    pub fn waiter_count(&self) -> usize {
        self.wait_queue.len()
    }

    /// Whether the cluster has recalled the delegation or its request.
    pub fn is_recalled(&self) -> bool {
        self.delegation().is_some_and(obeys_recall)
            || self.request().is_some_and(|it| it.early_recall.is_some())
    }

    /// Whether a new claim can join this lock without passing a claim that waits in the cluster. A request has its
    /// place among the claims of one priority.
    pub fn admits(&self, priority: u8) -> bool {
        !self.is_recalled() && (self.delegation().is_some() || priority == self.highest_priority())
    }

    /// Whether fewer than `max` claims are known to wait, here and ahead in the cluster.
    pub fn has_fewer_waiters(&self, max: u32) -> bool {
        let ahead = match &self.state {
            LocalLockState::Delegated(_) => 0,
            LocalLockState::Queued { claims_ahead, .. } => *claims_ahead,
            LocalLockState::Unrequested
            | LocalLockState::RequestPending
            | LocalLockState::Requested(_) => return false,
        };
        self.waiter_count() < max.saturating_sub(ahead) as usize
    }

    /// Whether the claims that wait here keep their turn although the cluster does not know them.
    pub fn can_keep_waiters(&self) -> bool {
        // Beside a reader, the cluster lets further readers in without waiting for this sidecar.
        let hides_writer = |mode| mode == Mode::Shared && self.wait_queue.has_exclusive();
        if let Some(request) = self.request() {
            let is_open = !self.is_recalled() && !hides_writer(request.mode);
            return self.request_fits(request) && (is_open || self.waiter_count() == 1);
        }
        let in_use = self.delegation().filter(|_| !self.holders.is_empty());
        !self.is_recalled() && in_use.is_none_or(|it| !hides_writer(it.mode))
    }

    /// Whether this claim waits here.
    pub fn has_waiter(&self, key: ClaimKey) -> bool {
        self.wait_queue.get(key).is_some()
    }

    /// The next claim to get the lock.
    pub fn next_waiter(&self) -> Option<LocalWaiter> {
        self.wait_queue.next_waiter()
    }

    /// The highest priority of all waiting claims.
    pub fn highest_priority(&self) -> u8 {
        self.wait_queue.highest_priority()
    }

    /// The next claim whose caller was not notified yet that it waits, and how many claims are ahead of it here.
    pub fn pop_new_waiter(&mut self) -> Option<(ClaimKey, usize)> {
        let key = self.new_waiters.pop_front()?;
        Some((key, self.wait_queue.count_before(key)))
    }

    /// Whether the claim that a request names still wants the lock in the mode of the request.
    pub fn request_fits(&self, request: &ClusterRequest) -> bool {
        let named = self.wait_queue.get(request.named_claim);
        named.is_some_and(|waiter| waiter.mode == request.mode)
    }

    /// Whether no request was sent.
    pub fn is_unrequested(&self) -> bool {
        matches!(
            self.state,
            LocalLockState::Unrequested | LocalLockState::RequestPending
        )
    }

    /// The request that is not granted yet.
    pub fn request(&self) -> Option<&ClusterRequest> {
        match &self.state {
            LocalLockState::Requested(request) | LocalLockState::Queued { request, .. } => {
                Some(request)
            }
            LocalLockState::Unrequested
            | LocalLockState::RequestPending
            | LocalLockState::Delegated(_) => None,
        }
    }

    /// The request that is not granted yet.
    pub fn request_mut(&mut self) -> Option<&mut ClusterRequest> {
        match &mut self.state {
            LocalLockState::Requested(request) | LocalLockState::Queued { request, .. } => {
                Some(request)
            }
            LocalLockState::Unrequested
            | LocalLockState::RequestPending
            | LocalLockState::Delegated(_) => None,
        }
    }

    /// The delegation, once it is granted.
    pub fn delegation(&self) -> Option<&Delegation> {
        match &self.state {
            LocalLockState::Delegated(delegation) => Some(delegation),
            _ => None,
        }
    }

    /// The delegation, once it is granted.
    pub fn delegation_mut(&mut self) -> Option<&mut Delegation> {
        match &mut self.state {
            LocalLockState::Delegated(delegation) => Some(delegation),
            _ => None,
        }
    }

    pub fn turn(&self) -> Option<&Turn> {
        self.delegation()?.turn.as_ref()
    }

    pub(super) fn turn_mut(&mut self) -> Option<&mut Turn> {
        self.delegation_mut()?.turn.as_mut()
    }

    /// Gives the lock to a waiter of its turn.
    pub(super) fn grant_in_turn(&mut self, key: ClaimKey, mode: Mode) -> Option<Token> {
        let (token, _) = self.delegation_mut()?.take_token(mode)?;
        self.holders.push(LocalHolder { key, mode, token });
        Some(token)
    }

    /// Number of the request or the delegation.
    pub fn seq(&self) -> Option<Seq> {
        let request = self.request().map(|request| request.seq);
        request.or_else(|| self.delegation().map(|delegation| delegation.seq))
    }

    /// Whether it is known that new claims have to wait, so that tries can be refused.
    pub fn can_refuse_waiters(&self) -> bool {
        match &self.state {
            LocalLockState::Delegated(_) => true,
            LocalLockState::Queued { request, .. } => request.may_be_queued,
            LocalLockState::Unrequested
            | LocalLockState::RequestPending
            | LocalLockState::Requested(_) => false,
        }
    }

    /// Whether the next claim only lacks a token that was requested.
    pub fn is_awaiting_tokens(&self) -> bool {
        self.delegation().is_some_and(|it| {
            it.refill_requested && it.tokens_left() == 0 && it.first_token.is_none()
        })
    }

    /// Whether a new claim in this mode would get the lock at once.
    pub fn is_free_for(&self, mode: Mode) -> bool {
        self.delegation()
            .is_some_and(|it| it.mode == mode && !it.is_recalled)
            && self.holders.is_empty()
            && self.wait_queue.is_empty()
    }

    /// Whether the lock is used as a semaphore.
    pub fn is_semaphore(&self) -> bool {
        let mode = match &self.state {
            LocalLockState::Unrequested | LocalLockState::RequestPending => {
                self.wait_queue.iter().next().map(|waiter| waiter.mode)
            }
            LocalLockState::Requested(request) | LocalLockState::Queued { request, .. } => {
                Some(request.mode)
            }
            LocalLockState::Delegated(delegation) => Some(delegation.mode),
        };
        matches!(mode, Some(Mode::Semaphore { .. }))
    }

    /// Gives the lock to the next claim, if the delegation allows that.
    pub fn grant_next(&mut self, now: Instant) -> Option<LocalGrant> {
        if self
            .holders
            .first()
            .is_some_and(|it| it.mode != Mode::Shared)
        {
            return None;
        }
        let waiter = self.wait_queue.next_staying_waiter(now)?;
        // Further permits of a semaphore are delegations of their own.
        let is_compatible = waiter.mode == Mode::Shared || self.holders.is_empty();
        let LocalLockState::Delegated(delegation) = &mut self.state else {
            return None;
        };
        if !is_compatible || !covers(delegation, waiter.mode) || !is_open_to_next(delegation) {
            return None;
        }
        let (token, without_request) = delegation.take_token(waiter.mode)?;
        let key = waiter.key;
        self.wait_queue.take(waiter);
        self.new_waiters.retain(|waiter| *waiter != key);
        self.holders.push(LocalHolder {
            key,
            mode: waiter.mode,
            token,
        });
        Some(LocalGrant {
            key,
            token,
            without_request,
        })
    }
}

/// Whether a delegation allows claims in this mode.
fn covers(delegation: &Delegation, mode: Mode) -> bool {
    delegation.mode == mode
        || (delegation.mode, mode) == (Mode::Exclusive, Mode::Shared)
        || mutants::is_active(Mutant::SharedDelegationCoversExclusive)
}

/// A recall stops further grants. The claim that the request named gets the lock all the same, because it has waited in
/// the cluster's queue.
fn is_open_to_next(delegation: &Delegation) -> bool {
    delegation.first_token.is_some() || !obeys_recall(delegation)
}

fn obeys_recall(delegation: &Delegation) -> bool {
    delegation.is_recalled && !mutants::is_active(Mutant::RecallIgnored)
}
