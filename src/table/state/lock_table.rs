//! The state of the lock table: sessions, claims, locks, policies, history and counters.
//!
//! All maps are sorted, so that every replica iterates over them in the same order and stores the same bytes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::ops::Range;
use std::sync::Arc;

use super::deferred_queues::{DeferredQueue, DeferredQueues};
use super::history_rings::{ChunkKey, HistoryRings};
use crate::claim::{ClaimInfo, EndCause, LockRequest, Mode, WaitEdge};
use crate::collections::delegated_names::DelegatedNames;
use crate::collections::dirty_keys::DirtyKeys;
use crate::collections::holders::Holders;
use crate::collections::lock_map::LockMap;
use crate::collections::lock_queue::LockQueue;
use crate::collections::lock_queue::QueuePosition;
use crate::collections::occupancy::SemaphoreLimits;
use crate::collections::rare::{HasEmpty, Rare};
use crate::collections::shares::EvictionOrder;
use crate::collections::work_budget::EntryBudget;
use crate::command::{Closure, GrantHints, Policy};
use crate::deadlock::order_index::OrderIndex;
use crate::deadlock::wait_changes::WaitChanges;
use crate::durable::ended_ids::{EndedId, EndedIds};
use crate::durable::lease::{Lease, Leases};
use crate::durable::pending_consent::PendingConsent;
use crate::fleet::hash_slot::HashSlot;
use crate::fleet::placement::{Fleet, JointClaim, Placement, Slot, SlotPair};
use crate::id::{
    ClaimRef, DURABLE_SEQS, DelayNumber, Generation, LockName, OwnerId, RenewalNumber, Revision,
    Seq, SessionId, SessionKey, Token,
};
use crate::lock_class::{LockClass, LockOrderEdge};
use crate::reply::OperationReply;
use crate::rules::Rules;
use crate::state::claim_counts::{ClaimCounts, QuotaKey};
use crate::state::delegation_state::DelegationState;
use crate::state::record_details::RecordDetails;
use crate::state::usage_counts::Usage;
use crate::team::{Team, TeamClaimId};

/// The replicated lock table. Equal logs give equal tables, byte for byte.
///
/// Claims and locks are boxed. After inserts in ascending order, the leaves of a `BTreeMap` are half empty, so a
/// million large values would need twice their memory.
#[derive(Debug, Clone, Default)]
pub struct Table {
    pub(crate) counters: Counters,
    pub(crate) sessions: BTreeMap<SessionId, Session>,
    pub(crate) sessions_by_key: BTreeMap<SessionKey, SessionId>,
    /// Ended sessions that still have claims or replies. Derived from `sessions`.
    pub(crate) ended_sessions: BTreeSet<SessionId>,
    pub(crate) replies: BTreeMap<(SessionId, Seq), OperationReply>,
    pub(crate) claims: BTreeMap<ClaimRef, Box<ClaimRecord>>,
    pub(crate) locks: LockMap<Lock>,
    /// Only of claims that are a delegation or may still be refused.
    pub(crate) delegation_states: BTreeMap<ClaimRef, DelegationState>,
    /// Derived from `delegation_states`.
    pub(crate) recalled_delegations: BTreeSet<ClaimRef>,
    /// The live claims of each owner. Waiting claims come first. Derived from `claims`.
    pub(crate) claims_by_owner: BTreeSet<OwnerClaim>,
    /// Owners that have a waiting claim and another claim. Derived from `claims`.
    pub(crate) nested_owners: BTreeSet<OwnerKey>,
    /// Locks with waiters. Derived from `locks`.
    pub(crate) contended_locks: BTreeSet<LockName>,
    /// Free locks that are kept for their newest tokens, ordered by their last change. Derived from `locks`.
    pub(crate) free_locks: EvictionOrder<(Revision, LockName)>,
    pub(crate) policies: BTreeMap<Arc<str>, Policy>,
    pub(crate) closures: BTreeMap<Arc<str>, Closure>,
    pub(crate) pending_consents: BTreeMap<ClaimRef, PendingConsent>,
    /// Prefixes whose locks a policy has put into an enforced order. Derived from `policies`.
    pub(crate) ordered_prefixes: BTreeMap<Arc<str>, ()>,
    /// Prefixes whose locks a policy has put into any order. Derived from `policies`.
    pub(crate) declared_prefixes: BTreeMap<Arc<str>, ()>,
    /// Changed policies whose effect on existing locks is not complete: the next lock to review under each prefix.
    pub(crate) policy_reviews: BTreeMap<Arc<str>, Option<LockName>>,
    /// How many claims each identity has under each policy that limits them. Derived from `claims` and `pending_consents`.
    pub(crate) claim_counts: ClaimCounts,
    pub(crate) usage: Usage,
    /// The storage shares the records while it encodes them.
    pub(crate) history: BTreeMap<Revision, Arc<HistoryRecord>>,
    pub(crate) history_rings: HistoryRings,
    /// Weighted by their bytes. Derived from `history`.
    pub(crate) history_by_team: EvictionOrder<Revision>,
    /// The newest record that was dropped to make room, by the name prefix of its team or class.
    pub(crate) history_gaps: BTreeMap<Team, Revision>,
    /// The records of `history` that report a deadlock. Derived from `history`.
    pub(crate) deadlock_records: BTreeSet<Revision>,
    /// The observed orders of two lock classes: the class that was held, then the class that was taken.
    pub(crate) lock_order: BTreeMap<(LockClass, LockClass), LockOrderEdge>,
    /// In the order of their first observations. Derived from `lock_order`.
    pub(crate) order_edges_by_team: EvictionOrder<(Revision, (LockClass, LockClass))>,
    pub(crate) order_index: OrderIndex,
    /// Derived from `claims`.
    pub(crate) waiting_claims: BTreeSet<ClaimRef>,
    /// Derived from `delegation_states`.
    pub(crate) delegated_names: DelegatedNames,
    pub(crate) deferred_queues: DeferredQueues,
    /// One for each live durable claim.
    pub(crate) leases: Leases,
    pub(crate) ended_ids: EndedIds,
    pub(crate) origin: Origin,
    pub(crate) placement: Placement,
    /// Not replicated: how many deadlock searches were left to [`crate::deadlock::background_search`].
    pub(crate) abandoned_searches: u64,
    /// Not replicated: what may have ended a deadlock during a background search.
    pub(crate) wait_changes: WaitChanges,
    /// Not replicated: the steps of the current log entry.
    pub(crate) entry_budget: EntryBudget,
    /// Not stored: the hints of the current log entry, with its index.
    pub(crate) entry_hints: Option<(u64, GrantHints)>,
    /// Not replicated: the rules of the command that is being applied.
    pub(crate) rules: Rules,
    /// Not replicated: all changed objects except locks and history records since the last [`Table::take_changes`].
    pub(crate) dirty_keys: DirtyKeys<StoredKey>,
    /// Not replicated: the same for the chunks of the history.
    pub(crate) dirty_chunks: DirtyKeys<ChunkKey>,
    /// Not replicated: the same for the history records that are stored one by one.
    pub(crate) dirty_records: DirtyKeys<Revision>,
    /// Not replicated: the bytes of the large objects among these changes, history records included.
    pub(crate) unstored_large_bytes: u64,
    /// Not replicated: how many orphans, expired leases and lock-delays these changes remove.
    pub(crate) unstored_expiries: usize,
    /// Not replicated: the revision at the last [`Table::take_changes`].
    pub(crate) reported_revision: Revision,
}

/// The number of objects in the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sizes {
    /// Locks that are in use or kept for their newest tokens.
    pub locks: usize,
    /// Locks that are only kept for their newest tokens.
    pub free_locks: usize,
    /// Live claims.
    pub claims: usize,
    /// Live claims that wait.
    pub waiting: usize,
    pub sessions: usize,
    /// Live claims that are delegations.
    pub delegations: usize,
}

/// An owner within its session. An owner never uses two of its claims at the same time.
pub(crate) type OwnerKey = (SessionId, OwnerId);

/// An entry in the index of claims by owner.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct OwnerClaim {
    pub(crate) owner: OwnerKey,
    /// False sorts first, so that waiting claims are found without a loop over the others.
    pub(crate) is_holding: bool,
    pub(crate) seq: Seq,
}

/// The reason why looking up a claim from a queue, from holders or from the index of owners cannot fail.
pub(crate) const CLAIM_IS_LIVE: &str =
    "queues, holders and the index of owners contain only live claims";

/// The entry of a claim in the index of claims by owner.
pub(crate) fn owner_claim(claim_ref: ClaimRef, claim: &ClaimRecord) -> OwnerClaim {
    OwnerClaim {
        owner: (claim_ref.session, claim.info.owner.clone()),
        is_holding: matches!(claim.stage, ClaimStage::Holding { .. }),
        seq: claim_ref.seq,
    }
}

/// The counters of the table. They never decrease, except for `history_limit` and `quota_bytes`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counters {
    /// Selects the behaviour of the table, so that replicas of different program versions behave alike.
    pub table_version: u32,
    pub last_token: u64,
    pub revision: Revision,
    pub last_delay: DelayNumber,
    pub last_arrival: u64,
    /// How many orders of lock classes were observed but not recorded, because there were too many edges.
    pub missed_order_edges: u64,
    /// The newest token of all forgotten locks. For this token and all smaller ones, the table does not know whether
    /// later grants followed.
    pub newest_forgotten_token: u64,
    /// The last change of all free locks that were forgotten while several teams had some. Older ones may still be kept.
    pub newest_forgotten_revision: Revision,
    /// The time that [`crate::command::Command::AdvanceClock`] has logged, in milliseconds. Never more than has really
    /// passed.
    pub clock_ms: u64,
    /// The revision of the last such command.
    pub clock_revision: Revision,
    /// How many history records are kept; 0 for [`crate::state::history::HISTORY_DEFAULT`].
    pub history_limit: u32,
    /// The memory that live claims may use; 0 if there is no quota.
    pub quota_bytes: u64,
}

/// How the cluster began: the clusters from whose backups it was restored, and where its tokens started.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Origin {
    /// Their cluster ids, oldest first. Empty if the cluster was not restored.
    pub predecessors: Vec<Arc<str>>,
    /// The revision of the last restore. Durable claims that were not renewed since are in jeopardy.
    pub restored_at: Revision,
    /// How far the creation or the last restore was ahead of the [token clock](crate::token_floor).
    pub clock_lead: u64,
    /// The operator's floor with which this cluster, or its first predecessor, was created. 0 if there was none.
    pub creation_floor: u64,
}

/// The session of a sidecar, and its lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Session {
    /// A resent open finds the session by this key.
    pub key: SessionKey,
    /// The host or pod name of the sidecar, for people.
    pub identity: Arc<str>,
    /// The verified identity of the sidecar. Only the same identity finds the session again. `None` without TLS.
    pub principal: Option<Arc<str>>,
    /// The sidecar puts this before every lock name. Empty if it has none, or has not reported it.
    pub name_prefix: Arc<str>,
    /// How long the session stays valid without renewal, in milliseconds.
    pub ttl_ms: u32,
    /// The generation of the process that uses the session now.
    pub generation: Generation,
    pub last_renewal: RenewalNumber,
    /// The first renewal whose reply repeated recalls that are not acknowledged.
    pub recalls_unacked_since: Option<RenewalNumber>,
    /// The session has no claims, and lives without renewals for as long as its sidecar is connected to the leader.
    pub is_resting: bool,
    pub last_seq: Seq,
    /// Replies up to this number are dropped.
    pub acked_seq: Seq,
    /// Why the session has ended. The session stays in the table until its last claim has ended.
    pub end_cause: Option<EndCause>,
    /// The revision from which the lock-delays of its remaining claims count. `None` without
    /// [`crate::version::Feature::Sweeps`].
    pub ended_at: Option<Revision>,
}

/// A live claim. Ended claims are only in history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClaimRecord {
    pub info: ClaimInfo,
    /// In the order of the request. Shared with history.
    pub locks: Arc<[LockRequest]>,
    /// The identity whose share of the table's quota the claim uses. Empty if the claim is older than
    /// [`crate::version::Feature::Quota`].
    pub identity: Arc<str>,
    pub team: Team,
    pub stage: ClaimStage,
    pub extras: Rare<ClaimExtras>,
}

/// The fields that are empty in most claims.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ClaimExtras {
    /// Key-value pairs of the app, for people.
    pub metadata: BTreeMap<String, String>,
    /// The value that others can read while the claim holds.
    pub value: Option<Arc<str>>,
    /// The limits of claims for which this claim counts.
    pub quotas: Vec<QuotaKey>,
    /// Unused arrival numbers for the claims that wait at the sidecar. `0..0` unless a delegation was requested.
    pub reserved_arrivals: Range<u64>,
}

impl HasEmpty for ClaimExtras {
    const EMPTY: &'static Self = &Self {
        metadata: BTreeMap::new(),
        value: None,
        quotas: Vec::new(),
        reserved_arrivals: 0..0,
    };
}

impl ClaimRecord {
    /// `None` once the claim holds.
    pub(crate) fn position(&self) -> Option<QueuePosition> {
        match self.stage {
            ClaimStage::Waiting { position, .. } => Some(position),
            ClaimStage::Holding { .. } => None,
        }
    }
}

/// Whether a live claim waits or holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClaimStage {
    /// The claim is in the queue of each of its locks.
    Waiting {
        /// The same position in every queue, so that no two queues order two claims differently.
        position: QueuePosition,
        /// How often a later claim of higher priority was granted one of the same locks first.
        overtakes: u32,
        /// See [`crate::command::Acquire::accepts_turn`].
        accepts_turn: bool,
    },
    /// The claim holds all its locks.
    Holding {
        /// One token for each lock, in the order of the request. Shared with history.
        tokens: Arc<[Token]>,
        /// The revision of the grant. For a claim that was retained from a delegation, that of the return.
        granted_at: Revision,
        /// How long the claim had held before `granted_at` under a delegation, as measured by its sidecar.
        held_before_ms: u64,
        /// Whether an operator has requested the release of the claim.
        break_requested: bool,
        /// Set if the claim is a [turn](crate::delegation::turns): the rank of its waiters in the queue.
        turn_rank: Option<u8>,
    },
}

/// A lock that has a holder, a waiter or a lock-delay, or that is kept for its newest tokens.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Lock {
    pub holders: Holders,
    pub queue: LockQueue,
    /// The lock-delay in force.
    pub delay: Rare<Option<LockDelay>>,
    pub newest_tokens: NewestTokens,
    /// The revision of the last visible change.
    pub revision: Revision,
    /// Checksums of the values of the last two Redis clients that held the lock, the newest first. 0: there was none.
    pub value_checksums: [u32; 2],
    /// The team of the last claim that has ended. The lock counts for it while it is free.
    pub(crate) team: Team,
    /// The limits that live semaphore claims state. Derived from `claims`.
    pub(crate) limits: SemaphoreLimits,
}

// Beyond these sizes, the allocator takes 32 more bytes for each held lock.
const _: () = assert!(size_of::<ClaimRecord>() <= 160 && size_of::<Lock>() <= 128);

/// The fields of a [`Lock`] that remain when it is free.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FreeLock {
    pub name: LockName,
    pub newest_tokens: NewestTokens,
    pub revision: Revision,
    pub value_checksums: [u32; 2],
    pub team: Team,
}

/// The newest tokens that were granted on one lock, for [`Table::verify_token`]. A free lock is kept for them until
/// [`crate::views::verify_token::FREE_LOCKS_MAX`] other locks became free after it. After that, no token of the lock
/// is current.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct NewestTokens {
    /// The newest token in any mode.
    pub any: Option<Token>,
    /// The newest token of an exclusive claim.
    pub exclusive: Option<Token>,
    /// The newest token of a semaphore claim. Without it, the token of an ended semaphore claim would look like a
    /// shared one.
    pub semaphore: Option<Token>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LockDelay {
    pub number: DelayNumber,
    /// The whole delay, in milliseconds.
    pub duration_ms: u32,
    /// The revision from which it counts. `None` without [`crate::version::Feature::DatedDelays`].
    pub since: Option<Revision>,
}

impl HasEmpty for Option<LockDelay> {
    const EMPTY: &'static Self = &None;
}

/// A record of one change, for people and auditors.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HistoryRecord {
    /// The log index of the entry.
    pub log_index: u64,
    pub event: HistoryEvent,
    pub details: RecordDetails,
    /// The locks of the claim, with the mode of each.
    pub locks: Arc<[LockRequest]>,
    pub claim: ClaimRef,
    pub info: ClaimInfo,
    /// The identity of its sidecar: a host or pod name.
    pub identity: Arc<str>,
    pub team: Team,
}

/// The change that a history record reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HistoryEvent {
    /// The claim began to wait.
    Queued,
    /// The claim was granted its locks.
    Granted {
        /// One token for each lock.
        tokens: Arc<[Token]>,
    },
    /// The claim held its locks and ended.
    Ended {
        /// One token for each lock.
        tokens: Arc<[Token]>,
        cause: EndCause,
        /// As measured by the sidecar. `None` if the sidecar reported nothing.
        waited_ms: Option<u64>,
        /// As measured by the sidecar. `None` if the sidecar reported nothing; see
        /// [`crate::effect::Effect::UnmeasuredHold`].
        held_ms: Option<u64>,
        /// For a broken lock, the operator and the reason.
        note: Arc<str>,
    },
    /// The claim waited and ended.
    LeftQueue {
        cause: EndCause,
        /// With [`EndCause::Deadlock`], the first edges of the cycle.
        cycle: Arc<[WaitEdge]>,
    },
    /// The claim was refused because its wait would have closed a deadlock.
    Deadlocked {
        /// The first edges of the cycle.
        cycle: Arc<[WaitEdge]>,
    },
    /// An operator requested the release of the claim.
    BreakRequested {
        /// The operator and the reason.
        note: Arc<str>,
    },
}

/// The key of a stored object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum StoredKey {
    Counters,
    Session(SessionId),
    /// A kept reply.
    Reply(SessionId, Seq),
    /// A live claim. Loading rebuilds holders, queues and indexes from the claims.
    Claim(ClaimRef),
    /// The fields of a lock that do not follow from its claims.
    Lock(LockName),
    /// The policy of a name prefix.
    Policy(Arc<str>),
    /// A record from before [`crate::version::Feature::Rings`].
    History(Revision),
    /// The delegation state of a live claim.
    Delegation(ClaimRef),
    /// The order of two lock classes: the class that was held, then the class that was taken.
    LockOrder(LockClass, LockClass),
    /// The lease of a live durable claim.
    Lease(ClaimRef),
    EndedId(TeamClaimId),
    /// An incomplete review of a policy, by prefix.
    PolicyReview(Arc<str>),
    /// A closed prefix.
    Closure(Arc<str>),
    PendingConsent(ClaimRef),
    /// Exists only if the cluster was restored from a backup.
    Origin,
    /// Exists only if the cluster belongs to a fleet.
    Fleet,
    /// A hash slot that was closed or has moved.
    Slot(HashSlot),
    JointClaim(SlotPair),
    HistoryGap(Team),
    HistoryChunk(ChunkKey),
    /// A chunk of free locks. These locks have no [`Self::Lock`].
    FreeLocks(u64),
}

/// The value of a [`StoredKey`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StoredObject {
    Counters(Counters),
    Session(Session),
    Reply(OperationReply),
    Claim(ClaimRecord),
    Delegation(DelegationState),
    /// The fields of a lock that do not follow from its claims.
    Lock {
        delay: Option<LockDelay>,
        newest_tokens: NewestTokens,
        revision: Revision,
        /// See [`Lock::value_checksums`].
        value_checksums: [u32; 2],
        team: Team,
        /// Set if the queue of the lock is deferred.
        deferred: Option<DeferredQueue>,
    },
    Policy(Policy),
    History(HistoryRecord),
    LockOrder(LockOrderEdge),
    Lease(Lease),
    EndedId(EndedId),
    /// The next lock to review.
    PolicyReview(Option<LockName>),
    Closure(Closure),
    PendingConsent(Box<PendingConsent>),
    Origin(Origin),
    Fleet(Fleet),
    Slot(Slot),
    JointClaim(JointClaim),
    /// The newest record of a team or class that was dropped to make room.
    HistoryGap(Revision),
    HistoryChunk(Vec<(Revision, Arc<HistoryRecord>)>),
    FreeLocks(Vec<FreeLock>),
}

impl PartialEq for Table {
    /// Compares only replicated state.
    fn eq(&self, other: &Self) -> bool {
        let Self {
            counters,
            sessions,
            sessions_by_key,
            ended_sessions,
            replies,
            claims,
            locks,
            delegation_states,
            recalled_delegations,
            claims_by_owner,
            nested_owners,
            contended_locks,
            free_locks,
            policies,
            closures,
            pending_consents,
            ordered_prefixes,
            declared_prefixes,
            policy_reviews,
            claim_counts,
            usage,
            history,
            history_rings,
            history_by_team,
            history_gaps,
            deadlock_records,
            lock_order,
            order_edges_by_team,
            order_index,
            waiting_claims,
            delegated_names,
            deferred_queues,
            leases,
            ended_ids,
            origin,
            placement,
            abandoned_searches: _,
            wait_changes: _,
            entry_budget: _,
            entry_hints: _,
            rules: _,
            dirty_keys: _,
            dirty_chunks: _,
            dirty_records: _,
            unstored_large_bytes: _,
            unstored_expiries: _,
            reported_revision: _,
        } = self;
        *counters == other.counters
            && *sessions == other.sessions
            && *sessions_by_key == other.sessions_by_key
            && *ended_sessions == other.ended_sessions
            && *replies == other.replies
            && *claims == other.claims
            && *locks == other.locks
            && *delegation_states == other.delegation_states
            && *recalled_delegations == other.recalled_delegations
            && *claims_by_owner == other.claims_by_owner
            && *nested_owners == other.nested_owners
            && *contended_locks == other.contended_locks
            && *free_locks == other.free_locks
            && *policies == other.policies
            && *closures == other.closures
            && *pending_consents == other.pending_consents
            && *ordered_prefixes == other.ordered_prefixes
            && *declared_prefixes == other.declared_prefixes
            && *policy_reviews == other.policy_reviews
            && *claim_counts == other.claim_counts
            && *usage == other.usage
            && *history == other.history
            && *history_rings == other.history_rings
            && *history_by_team == other.history_by_team
            && *history_gaps == other.history_gaps
            && *order_edges_by_team == other.order_edges_by_team
            && *order_index == other.order_index
            && *deadlock_records == other.deadlock_records
            && *lock_order == other.lock_order
            && *waiting_claims == other.waiting_claims
            && *delegated_names == other.delegated_names
            && *deferred_queues == other.deferred_queues
            && *leases == other.leases
            && *ended_ids == other.ended_ids
            && *origin == other.origin
            && *placement == other.placement
    }
}

impl Eq for Table {}

impl Table {
    /// The session with this id, unless it has ended.
    pub fn session(&self, id: SessionId) -> Option<&Session> {
        let session = self.sessions.get(&id);
        session.filter(|session| session.end_cause.is_none())
    }

    /// Whether a session has ended and all its claims are removed.
    pub fn is_session_gone(&self, id: SessionId) -> bool {
        !self.sessions.contains_key(&id)
    }

    /// All sessions by id, including ended ones that still have claims.
    pub fn sessions(&self) -> impl Iterator<Item = (SessionId, &Session)> {
        self.sessions.iter().map(|(id, session)| (*id, session))
    }

    /// The live claim with this reference.
    pub fn claim(&self, claim: ClaimRef) -> Option<&ClaimRecord> {
        self.claims.get(&claim).map(Box::as_ref)
    }

    /// The live claims that its operations have made, by seq. Durable claims are not among them.
    pub fn claims_of(&self, session: SessionId) -> impl Iterator<Item = (ClaimRef, &ClaimRecord)> {
        self.claims_from(ClaimRef {
            session,
            seq: Seq(0),
        })
    }

    /// The part of [`Self::claims_of`] that begins at this seq, which must not be that of a durable claim.
    pub(crate) fn claims_from(
        &self,
        from: ClaimRef,
    ) -> impl Iterator<Item = (ClaimRef, &ClaimRecord)> {
        let session = from.session;
        let to = ClaimRef {
            session,
            seq: Seq(DURABLE_SEQS - 1),
        };
        self.claims
            .range(from..=to)
            .map(|(name, claim)| (*name, claim.as_ref()))
    }

    /// The lock with this name. `None` if it is free and forgotten.
    pub fn lock(&self, name: &LockName) -> Option<&Lock> {
        self.locks.get(name)
    }

    /// Locks whose name is greater than `after`, by name. With `None`, from the first. Free locks may be left out.
    pub fn locks_after<'a>(
        &'a self,
        after: Option<&LockName>,
    ) -> impl Iterator<Item = (&'a LockName, &'a Lock)> {
        let from = after.map_or(Bound::Unbounded, |name| Bound::Excluded(name.as_str()));
        self.locks.listed_from(from)
    }

    /// The same for the locks that have waiters.
    pub fn contended_locks_after(
        &self,
        after: Option<LockName>,
    ) -> impl Iterator<Item = &LockName> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.contended_locks.range((from, Bound::Unbounded))
    }

    /// All history records, newest first.
    pub fn history(&self) -> impl Iterator<Item = (Revision, &HistoryRecord)> {
        self.history
            .iter()
            .rev()
            .map(|(revision, record)| (*revision, record.as_ref()))
    }

    /// All policies, by prefix.
    pub fn policies(&self) -> impl Iterator<Item = (&Arc<str>, &Policy)> {
        self.policies.iter()
    }

    /// The waiting claims with a greater reference than `claim`, by reference. With `None`, all waiting claims.
    pub fn waiting_claims_after(
        &self,
        claim: Option<ClaimRef>,
    ) -> impl Iterator<Item = (ClaimRef, &ClaimRecord)> {
        let from = claim.map_or(Bound::Unbounded, Bound::Excluded);
        let names = self.waiting_claims.range((from, Bound::Unbounded));
        names.filter_map(|name| Some((*name, self.claim(*name)?)))
    }

    pub fn sizes(&self) -> Sizes {
        Sizes {
            waiting: self.waiting_claims.len(),
            locks: self.locks.len(),
            free_locks: self.free_locks.len(),
            claims: self.claims.len(),
            sessions: self.sessions.len(),
            delegations: self.delegated_names.delegation_count(),
        }
    }

    /// Whether [`crate::command::Command::ServeQueues`] has queues to serve.
    pub fn has_deferred_queues(&self) -> bool {
        !self.deferred_queues.is_empty()
            || !self.policy_reviews.is_empty()
            || self.next_slot_review().is_some()
    }

    /// How many deadlock searches were left to [`crate::deadlock::background_search`] since this table was loaded.
    pub fn abandoned_searches(&self) -> u64 {
        self.abandoned_searches
    }

    /// The number of steps of the last command.
    pub fn last_command_steps(&self) -> usize {
        self.entry_budget.last_used()
    }

    pub fn origin(&self) -> &Origin {
        &self.origin
    }

    pub fn counters(&self) -> Counters {
        self.counters
    }

    /// The mode in which a claim requests or holds a lock.
    pub fn mode_of(&self, claim: ClaimRef, lock: &LockName) -> Option<Mode> {
        let claim = self.claims.get(&claim)?;
        claim
            .locks
            .iter()
            .find(|request| request.name == *lock)
            .map(|request| request.mode)
    }
}
