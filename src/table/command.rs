//! The commands that change the lock table.
//!
//! A sidecar measures all durations. No command contains a point in time or a random number.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::claim::{ClaimInfo, EndCause, LockRequest, Mode};
pub use crate::fleet::command::FleetCommand;
use crate::id::{
    ClaimId, ClaimRef, DelayNumber, Generation, LockName, RenewalNumber, Revision, Seq, SessionId,
    SessionKey, Token,
};
use crate::team::Team;

/// One change of the lock table. A log entry holds many, applied in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// Opens a session, or finds the one that this key has opened before.
    OpenSession(OpenSession),
    /// Renews many sessions at once. Each replica starts its own timer when it applies this.
    Renew(Vec<Renewal>),
    /// Ends a session if `number` is still its last renewal (compare and expire).
    Expire {
        session: SessionId,
        /// The renewal that started the timer.
        renewal: RenewalNumber,
    },
    /// Ends claims that an ended session has left behind. Needs [`crate::version::Feature::Sweeps`].
    Sweep(Sweep),
    /// One operation of a session, applied once and strictly in order.
    Operate(SequencedOperation),
    /// Ends a lock-delay, unless a newer one has started since.
    EndLockDelay { lock: LockName, number: DelayNumber },
    /// Takes a lock away from its holders at the request of an operator.
    Break(BreakLock),
    /// Sets or, with `None`, removes the policy of a name prefix.
    SetPolicy {
        /// The longest prefix that matches a lock's name counts. The empty prefix matches all.
        prefix: Arc<str>,
        /// `None` removes the policy.
        policy: Option<Policy>,
    },
    /// Replaces all policies with a set that has passed [`crate::apply::policy_set::check`]. Needs
    /// [`crate::version::Feature::PolicySets`].
    ReplacePolicies(PolicySet),
    /// Closes or, with `None`, opens all locks under a name prefix.
    SetClosure {
        prefix: Arc<str>,
        closure: Option<Closure>,
    },
    /// The grace of a closure is over: revokes what is still held, or opens the locks. No effect if the prefix was closed anew
    /// since.
    EndClosureGrace {
        prefix: Arc<str>,
        /// See [`Closure::since`].
        since: Revision,
    },
    /// Drops history records that are too old.
    TrimHistory {
        /// The newest record to drop.
        up_to: Revision,
    },
    /// Sets how many history records are kept, and drops old ones. Unlike [`Self::TrimHistory`], it does not forget the
    /// ids of ended durable claims. Needs [`crate::version::Feature::HistoryLimit`].
    LimitHistory {
        /// 1 to [`crate::state::history::HISTORY_MAX`].
        records: u32,
        /// The newest record to drop.
        up_to: Revision,
    },
    /// Sets the memory that live claims may use; 0 for no quota. Needs [`crate::version::Feature::Quota`].
    SetQuota { bytes: u64 },
    /// Continues with queues that earlier commands had no time to serve completely.
    ServeQueues,
    /// Ends the victim of a deadlock that [`super::deadlock::background_search`] has found. Needs
    /// [`crate::version::Feature::BoundedDeadlocks`].
    EndDeadlock(EndDeadlock),
    /// The same for tables without that feature: checks the whole cycle again, and ends its youngest claim.
    ResolveDeadlock {
        /// One waiting claim of each owner in the deadlock. The owner of the first one is on the cycle.
        claims: Vec<ClaimRef>,
    },
    /// Claims locks durably, or finds the claim that the same request has made.
    Take(Box<Take>),
    /// Renews many durable claims at once. The table numbers the renewals.
    RenewLeases(Vec<LeaseRenewal>),
    /// Ends a durable claim at the request of somebody who knows its id.
    ReleaseDurable(DurableRelease),
    /// Ends durable claims whose last renewal is still the given one (compare and expire).
    ExpireLeases(Vec<(ClaimRef, RenewalNumber)>),
    /// A validator agrees to a claim, or denies it.
    Vote(ConsentVote),
    /// Changes keys if all that a Redis client has read is still true.
    Transact(Box<Transaction>),
    /// Refuses a claim whose validators have not decided in time.
    EndConsent { claim: ClaimRef },
    /// Refuses a claim if it still waits, because its sidecar has lost the right to this lock. Needs
    /// [`crate::version::Feature::DeniedWaiters`].
    DenyWaiter { claim: ClaimRef, lock: LockName },
    /// Logs that time has passed, so that restarts of all nodes do not start long leases anew.
    AdvanceClock {
        /// The revision of the last such command, [`crate::state::lock_table::Counters::clock_revision`]. The command
        /// has no effect if another one came in between.
        since: Revision,
        /// How much time has certainly passed since then, in milliseconds. At most
        /// [`crate::durable::lease::CLOCK_STEP_MS`] counts.
        ms: u32,
    },
    /// A command from a migrated log, which is applied by the rules of the first release. No leader proposes it.
    FirstFormat(Box<Command>),
    /// Changes which cluster serves which locks.
    Fleet(Box<FleetCommand>),
    /// Switches on everything that needs at most this version; see [`crate::version`].
    SetTableVersion(u32),
    /// Guides the grants of the later commands in the same log entry. Needs [`crate::version::Feature::GrantHints`].
    Hint(GrantHints),
}

impl Command {
    /// Whether the command only takes, renews or releases what it names, or is a hint for that. Other commands, such as the end of a
    /// session, can affect any number of claims.
    pub fn is_routine(&self) -> bool {
        match self {
            Self::Operate(it) => !matches!(it.operation, Operation::CloseSession),
            Self::Renew(_)
            | Self::Take(_)
            | Self::RenewLeases(_)
            | Self::ReleaseDurable(_)
            | Self::Transact(_)
            | Self::Hint(_) => true,
            _ => false,
        }
    }

    /// The locks that the command tries to take.
    pub fn requested_locks(&self) -> impl Iterator<Item = &LockName> {
        let (acquire, compares): (_, &[Compare]) = match self {
            Self::Operate(SequencedOperation {
                operation:
                    Operation::Acquire(acquire)
                    | Operation::AcquireReserved { acquire, .. }
                    | Operation::Delegate { acquire, .. },
                ..
            }) => (Some(acquire), &[]),
            Self::Take(take) => (Some(&take.acquire), &[]),
            Self::Transact(transaction) => (None, &transaction.compares),
            _ => (None, &[]),
        };
        let locks = acquire.into_iter().flat_map(|it| &it.locks);
        let keys = compares.iter().map(|it| &it.lock);
        locks.map(|it| &it.name).chain(keys)
    }
}

/// Orphans of one session; see [`crate::apply::ended_sessions`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sweep {
    pub session: SessionId,
    /// How much time has certainly passed since [`crate::state::lock_table::Session::ended_at`], in milliseconds. A lock-delay up to
    /// this length is over.
    pub ended_ms: u32,
    pub claims: Vec<Seq>,
}

/// The leader's observations about waiters, which the table cannot make without a clock.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GrantHints {
    /// Sorted by lock.
    pub leaving: Vec<LeavingWaiters>,
    /// Sessions whose sidecars have confirmed their next durable grants in advance. Sorted. Only a leader of 0.4.0 lists any.
    pub ready_sessions: Vec<SessionId>,
    /// Locks with these prefixes are granted without a delegation. Needs [`crate::version::Feature::PausedDelegations`].
    pub undelegated_prefixes: Vec<Arc<str>>,
}

/// Waiters that will probably give up before a grant can reach them. They keep their places, but later waiters go first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeavingWaiters {
    pub lock: LockName,
    /// The first arrival number.
    pub from: u64,
    /// The arrival number after the last one.
    pub to: u64,
}

/// The end of a deadlock that the leader has checked; see [`crate::deadlock::found_deadlock`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndDeadlock {
    /// The command has an effect only in the entry with this index.
    pub log_index: u64,
    pub victim: ClaimRef,
    /// At most [`crate::state::history::CYCLE_EDGES_MAX`] edges.
    pub cycle: Vec<CycleEdge>,
}

/// A claim that waits for a lock, and a claim that holds this lock or is ahead in its queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CycleEdge {
    pub lock: LockName,
    pub waiter: ClaimRef,
    pub blocker: ClaimRef,
}

/// A request for a durable claim.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Take {
    /// The session of the sidecar. It owns the claim until the sidecar has confirmed the grant.
    pub session: SessionId,
    /// Random, new for each request of an app. A resend has the same number.
    pub attempt: u64,
    /// A hash of the app's request. A repeated request has the same.
    pub fingerprint: u64,
    /// With the whole claim id. The table shows others only the beginning of it.
    pub acquire: Acquire,
    /// How long the claim holds without a renewal, in milliseconds.
    pub ttl_ms: u32,
    /// How long the locks stay closed after the grant, in milliseconds, even if the claim ends earlier.
    pub min_hold_ms: u32,
    /// The app's own limit for the hold, in milliseconds. Needs [`crate::version::Feature::ClaimHoldLimits`].
    pub hold_max_ms: Option<u32>,
}

impl Take {
    /// The whole claim id.
    pub fn id(&self) -> &ClaimId {
        &self.acquire.info.claim_id
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseRenewal {
    pub claim: ClaimRef,
    /// How long the claim holds from now on, in milliseconds. 0: as long as before; a last lease then keeps its end.
    pub ttl_ms: u32,
    /// The renewal that was the last one when the leader chose `ttl_ms`, which ends no earlier than that renewal. If
    /// another renewal came in between, `ttl_ms` does not shorten it.
    pub based_on: RenewalNumber,
    /// A new value to publish.
    pub value: Option<Arc<str>>,
    /// Whether the maximum hold time ends with this lease.
    pub is_last: bool,
    /// The `ttl_ms` that the app has asked for, which can be less than what is left of the lease. Needs
    /// [`crate::version::Feature::RenewedTerms`].
    pub requested_ttl_ms: Option<u32>,
    /// Whether the sidecar confirms a grant that no app has seen. Needs [`crate::version::Feature::RepeatedConfirmations`].
    pub is_confirmation: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DurableRelease {
    /// The whole claim id.
    pub id: ClaimId,
    /// The team that has the id. The leader sets it. Ignored without [`crate::version::Feature::Teams`].
    pub team: Team,
    /// Set if a sidecar gives back what its own request has made, see [`Take::attempt`]. The release has no effect if the
    /// claim is another one, or if an app has renewed it. `None` if an app releases the claim.
    pub attempt: Option<u64>,
    pub cause: EndCause,
    /// The app states that it has done no work under the claim. The claim then ends without its minimum hold, also after
    /// renewals. Ignored without [`crate::version::Feature::UnusedReleases`].
    pub is_unused: bool,
    /// The claim whose rights the leader has checked. Set only while the command is queued there, and not part of the log.
    pub checked_claim: Option<ClaimRef>,
}

/// The changes of a Redis client; see [`crate::durable::transaction`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transaction {
    /// The session of the sidecar.
    pub session: SessionId,
    /// Random, new for each transaction. A resend has the same number.
    pub attempt: u64,
    /// All keys that the client has read or changes.
    pub compares: Vec<Compare>,
    /// Applied in this order, all or none.
    pub changes: Vec<Change>,
}

impl Transaction {
    /// The claims that change, each with its new lease in milliseconds, or `None` if it is released.
    pub fn leases(&self) -> Vec<(ClaimId, Option<u32>)> {
        let changes = self.changes.iter();
        let leases = changes.map(|change| match change {
            Change::Take(take) => (take.id().clone(), Some(take.ttl_ms)),
            Change::Renew { id, ttl_ms } | Change::Replace { id, ttl_ms, .. } => {
                (id.clone(), Some(*ttl_ms))
            }
            Change::Release { id } => (id.clone(), None),
        });
        leases.collect()
    }

    /// The new claims.
    pub fn takes(&self) -> impl Iterator<Item = &Take> {
        self.changes.iter().filter_map(|change| match change {
            Change::Take(take) => Some(take.as_ref()),
            Change::Renew { .. } | Change::Replace { .. } | Change::Release { .. } => None,
        })
    }
}

/// The key must have this version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Compare {
    pub lock: LockName,
    /// See [`crate::durable::key_view::KeyView::version`].
    pub version: Revision,
    /// No greater token may have been granted. A key that was taken and released has the version 0 again.
    pub newest_token: Option<u64>,
}

impl Compare {
    pub fn new(lock: LockName, version: Revision) -> Self {
        Self {
            lock,
            version,
            newest_token: None,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Takes one lock. It is free, or an earlier change has released it.
    Take(Box<Take>),
    /// Sets how long a claim holds from now on. That can be shorter than before.
    Renew {
        id: ClaimId,
        /// In milliseconds.
        ttl_ms: u32,
    },
    /// A renewal with another value. The claim stays, so waiters and quotas do not matter, and
    /// `max_hold_ms` goes on counting.
    Replace {
        id: ClaimId,
        value: Arc<str>,
        /// In milliseconds.
        ttl_ms: u32,
        /// Whether the value stands for the same holder, who has entered or left a re-entrant lock.
        keeps_token: bool,
    },
    Release {
        id: ClaimId,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenSession {
    /// Random. The same key finds the same session, so a resend opens no second one.
    pub key: SessionKey,
    /// How long the session stays valid without renewal, in milliseconds.
    pub ttl_ms: u32,
    /// The host or pod name of the sidecar, for people.
    pub identity: Arc<str>,
    /// Counts the processes that have used this session, from 1. The table ignores operations of earlier
    /// generations, which may still be on their way.
    pub generation: Generation,
    /// The verified identity of the sidecar. Only the same identity finds the session again. `None` without TLS.
    pub principal: Option<Arc<str>>,
    /// The sidecar puts this before every lock name. Ignored without [`crate::version::Feature::NamePrefixes`].
    pub name_prefix: Arc<str>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Renewal {
    pub session: SessionId,
    /// The generation that sends the renewal.
    pub generation: Generation,
    /// Greater than that of every earlier renewal of this session.
    pub number: RenewalNumber,
    /// The latest renewal whose reply the sidecar had received. This acknowledges all recalls that were sent up to
    /// that reply.
    pub acked: RenewalNumber,
    /// The sidecar has no claims, and would like to stop renewing. See [`crate::state::lock_table::Session::is_resting`].
    pub requests_rest: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SequencedOperation {
    pub session: SessionId,
    /// The generation that sends the operation.
    pub generation: Generation,
    /// The operation applies only if this is one above the last applied number. A repeated number gets the kept
    /// reply.
    pub seq: Seq,
    /// The sidecar has all replies up to this number. The table may forget them.
    pub acked: Seq,
    pub operation: Operation,
}

/// The operations that a sidecar can send within its session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operation {
    /// Claims one or more locks, all or nothing.
    Acquire(Acquire),
    /// Claims one lock as a delegation. Once the delegation is granted, the sidecar grants the lock to local claims,
    /// with tokens from its own block. If the lock cannot be delegated, this is a plain claim.
    Delegate {
        /// The local claim that needs the lock first.
        acquire: Acquire,
        /// How many tokens the sidecar requests in addition to that of the claim itself.
        block_size: u32,
    },
    /// Claims a lock for a claim that has waited at the sidecar, at the next place that is reserved for such claims.
    /// Without a reserved place this is [`Self::Acquire`], as which nodes of table version 1 decode it.
    AcquireReserved {
        acquire: Acquire,
        /// The seq of the [`Self::Delegate`] that has reserved the places.
        request: Seq,
        /// How long the claim has waited so far, for history.
        waited_ms: u64,
    },
    /// Returns a delegation. Local claims that still hold become plain claims in the same log entry. The first gets the
    /// seq of this operation, each further one the next seq. The session must not use these numbers again.
    ReturnDelegation(DelegationReturn),
    /// Reports a step of a turn. Only a turn's sidecar sends this.
    ReportTurn(TurnReport),
    /// Reports that a local claim uses a delegated lock, because another sidecar waits for the answer.
    ReportInUse {
        /// The seq of the delegation.
        delegation: Seq,
        info: ClaimInfo,
    },
    /// Requests another block of tokens before the last one is used up.
    RefillTokens {
        /// The seq of the delegation.
        delegation: Seq,
        block_size: u32,
    },
    /// A claim of the session that still waits now waits for another local claim.
    ReassignWaiter {
        /// The seq of the waiting claim.
        claim: Seq,
        /// The local claim that it waits for from now on.
        info: ClaimInfo,
    },
    /// Ends a claim that holds or waits.
    Release(Release),
    /// Ends a session claim or a durable claim if it still waits. Without [`crate::version::Feature::Withdrawals`], it
    /// changes nothing and finds no claim.
    Withdraw {
        claim: Seq,
        /// How long the claim has waited, as measured by the sidecar.
        waited_ms: u64,
    },
    /// Ends a claim for its session, and keeps its locks closed for the rest of its minimum hold. Without
    /// [`crate::version::Feature::KeptMinHolds`], or after a request for a break, it changes nothing and finds no claim.
    KeepMinHold(KeepMinHold),
    /// Publishes a value that others can read while the claim holds, for example the address of an elected leader.
    SetValue {
        /// The seq of the acquire.
        claim: Seq,
        /// At most 4 KiB; the API checks it.
        value: Arc<str>,
    },
    /// Ends the session and all its claims.
    CloseSession,
    /// Replaces a claim on a lock that the sidecar has no right to. The table refuses it and uses up its number.
    Denied(LockName),
}

impl Operation {
    /// The number of the claim or delegation that this operation releases.
    pub fn released_claim(&self) -> Option<Seq> {
        match self {
            Self::Release(release) => Some(release.claim),
            Self::KeepMinHold(kept) => Some(kept.claim),
            Self::ReturnDelegation(returned) => Some(returned.delegation),
            _ => None,
        }
    }

    /// How many numbers the operation uses up beyond its own.
    pub fn extra_seqs(&self) -> u64 {
        match self {
            Self::ReturnDelegation(returned) => (returned.retained.len() as u64).saturating_sub(1),
            Self::Acquire(_)
            | Self::AcquireReserved { .. }
            | Self::Delegate { .. }
            | Self::ReportTurn(_)
            | Self::ReportInUse { .. }
            | Self::RefillTokens { .. }
            | Self::ReassignWaiter { .. }
            | Self::Release(_)
            | Self::Withdraw { .. }
            | Self::KeepMinHold(_)
            | Self::SetValue { .. }
            | Self::CloseSession
            | Self::Denied(_) => 0,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Acquire {
    pub info: ClaimInfo,
    /// At least one lock, with distinct names. Otherwise the reply is [`crate::reply::Refusal::Invalid`].
    pub locks: Vec<LockRequest>,
    /// Whether the claim waits if it cannot be granted at once. Otherwise it is refused.
    pub wait: bool,
    /// Key-value pairs of the app, for people.
    pub metadata: BTreeMap<String, String>,
    /// The value that others can read while the claim holds.
    pub value: Option<Arc<str>>,
    /// Whether the sidecar can serve the claim in a turn. Needs [`crate::version::Feature::Turns`].
    pub accepts_turn: bool,
}

/// The end of a holder in a turn, the grant to the next waiter, or both. The sidecar has made them already.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TurnReport {
    /// The seq of the delegation.
    pub turn: Seq,
    pub turn_age_ms: u64,
    pub ended: Option<EndedClaim>,
    pub next: Option<ServedWaiter>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ServedWaiter {
    /// The seq of the waiter. It holds under the delegation from now on, so this number ends.
    pub claim: Seq,
    pub token: Token,
    pub waited_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DelegationReturn {
    /// The seq of the delegation.
    pub delegation: Seq,
    /// The newest token that the sidecar granted, if any beyond that of the first claim.
    pub newest_token: Option<Token>,
    /// The newest token that the sidecar granted to an exclusive claim.
    pub newest_exclusive_token: Option<Token>,
    /// How many local claims the sidecar has granted.
    pub grant_count: u64,
    /// Local claims that still hold.
    pub retained: Vec<RetainedClaim>,
    /// The newest local claims that have ended, for history. At most
    /// [`super::delegation::lifecycle::ENDED_CLAIMS_MAX`].
    pub ended: Vec<EndedClaim>,
    /// Whether further returns follow with more claims of this delegation. The delegation ends with the last return.
    pub has_more: bool,
    /// When the sidecar sent this, in milliseconds by a clock of its own; 0 if it reports no times. Each resend has a new
    /// value, so that an outage does not shift the times of the claims.
    pub sent_at_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndedClaim {
    pub info: ClaimInfo,
    pub mode: Mode,
    pub token: Token,
    pub cause: EndCause,
    /// How long the claim waited, as measured by the sidecar.
    pub waited_ms: u64,
    /// By the clock of [`DelegationReturn::sent_at_ms`].
    pub granted_at_ms: u64,
    /// How long the claim held the lock, as measured by the sidecar.
    pub held_ms: u64,
}

/// A local claim that continues as a plain claim.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RetainedClaim {
    pub info: ClaimInfo,
    pub mode: Mode,
    /// A token of the delegation.
    pub token: Token,
    /// Key-value pairs of the app, for people.
    pub metadata: BTreeMap<String, String>,
    /// How long the claim waited, as measured by the sidecar.
    pub waited_ms: u64,
    /// By the clock of [`DelegationReturn::sent_at_ms`].
    pub granted_at_ms: u64,
    /// How long the claim has held the lock so far, as measured by the sidecar.
    pub held_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Release {
    /// The seq of the acquire that this release ends. A release never ends a later claim.
    pub claim: Seq,
    pub cause: EndCause,
    /// How long the claim waited, as measured by the sidecar.
    pub waited_ms: u64,
    /// How long the claim held its locks, as measured by the sidecar.
    pub held_ms: u64,
    /// The sidecar has seen no grant. If the claim has become a turn meanwhile, the turn stays for its other waiters, and the reply
    /// is [`crate::reply::OperationReply::Acknowledged`]. Needs [`crate::version::Feature::Turns`].
    pub keeps_turn: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeepMinHold {
    /// The seq of the acquire.
    pub claim: Seq,
    /// How long the locks stay closed from now on, in milliseconds.
    pub left_ms: u32,
    /// How long the claim has held its locks so far, as measured by the sidecar.
    pub held_ms: u64,
}

/// An operator's request to free a lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BreakLock {
    pub lock: LockName,
    /// The reason that history records.
    pub reason: Arc<str>,
    /// Frees the lock at once, although the old holder may still work. Otherwise the holder's sidecar gets a request
    /// to release the lock.
    pub force: bool,
    /// The name of the operator, for history.
    pub operator: Arc<str>,
}

/// A claim queues only once enough validators have agreed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsentRule {
    /// Complete identities, or prefixes that end with `*`.
    pub validators: Vec<Arc<str>>,
    /// How many of them must agree.
    pub needed: u32,
    /// How long they have, in milliseconds.
    pub within_ms: u32,
}

/// The decision of a validator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsentVote {
    /// The shown id of the claim.
    pub claim_id: ClaimId,
    /// The verified identity of the validator.
    pub identity: Arc<str>,
    pub approves: bool,
    pub reason: Arc<str>,
}

/// Locks under a name prefix are closed for maintenance: nobody is granted one, and their holders are asked to leave.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Closure {
    /// For people who are refused.
    pub reason: Arc<str>,
    /// The name of the operator, for history.
    pub operator: Arc<str>,
    /// How long holders may stay, in milliseconds.
    pub grace_ms: u32,
    /// Whether holders lose their locks after that time.
    pub revokes: bool,
    /// Whether they lose them at once then, as in a forced break. Needs [`crate::version::Feature::NestedClosures`].
    pub forces: bool,
    /// Whether the locks open again after that time.
    pub reopens: bool,
    /// The revision of the closing. The table sets it.
    pub since: Revision,
    /// Whether the grace is over. The table sets it.
    pub is_revoking: bool,
}

/// All policies by their name prefix.
pub type PolicySet = BTreeMap<Arc<str>, Policy>;

/// The rules for all locks under a name prefix. Each rule is optional.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Policy {
    /// For people who wait.
    pub description: Arc<str>,
    /// Who answers questions about these locks.
    pub owner: Arc<str>,
    /// The lease of a claim that states none, in milliseconds.
    pub ttl_default_ms: Option<u32>,
    /// The longest lease, in milliseconds.
    pub ttl_max_ms: Option<u32>,
    /// How long a claim may hold, however often it is renewed, in milliseconds.
    pub hold_max_ms: Option<u32>,
    /// How long a claim may wait, in milliseconds.
    pub wait_max_ms: Option<u32>,
    /// How many live claims one identity may have under the prefix.
    pub claims_max: Option<u32>,
    /// Waits beyond this time are counted and reported, in milliseconds.
    pub wait_budget_ms: Option<u32>,
    /// Whether the locks never stay at a sidecar.
    pub delegation_disabled: bool,
    /// Whether a turn also takes the later waiters of its sidecar. Needs [`crate::version::Feature::Turns`].
    pub groups_waiters: bool,
    /// Prefixes of locks that an owner takes before those of this policy.
    pub after: Vec<Arc<str>>,
    /// Whether a claim that contradicts `after` is refused. Otherwise it is only reported.
    pub order_enforced: bool,
    /// Who must agree before a claim may queue.
    pub consent: Option<ConsentRule>,
    /// How long a lock stays closed after its holder died, in milliseconds. 0: not at all.
    pub lock_delay_ms: u32,
    /// The limit of a semaphore. `None`: the first live claim sets the limit.
    pub semaphore_limit: Option<u32>,
    /// How many claims may wait for one lock. `None`: [`crate::apply::policy::WAITERS_MAX`].
    pub waiters_max: Option<u32>,
}
