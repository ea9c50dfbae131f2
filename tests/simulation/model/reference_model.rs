//! The reference model: a simple and slow implementation of the lock table. Lists of claims, without indexes and
//! totals; every decision reads all claims.
//!
//! Where several grants or victims are correct, the model follows the choice of the lock table.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use sidelock_table::claim::{EndCause, LockRequest, Mode};
use sidelock_table::command::{
    Acquire, Closure, Command, ConsentRule, Operation, Policy, Release, Renewal, SequencedOperation,
};
use sidelock_table::id::{
    ClaimId, ClaimRef, DelayNumber, Generation, LockName, OwnerId, PRIORITY_MAX, RenewalNumber,
    Revision, Seq, SessionId, SessionKey,
};
use sidelock_table::reply::{
    BreakReply, DurableReply, Grant, OperationReply, PreviousState, Refusal, RenewalReply, Reply,
    SequencedReply,
};

use super::durable_claims::{EndedClaim, Lease, PendingClaim};
use super::lock_order::LockOrder;
use super::outcome::{Choice, ComparedEffect, Outcome, PastEvent};
use super::transactions::Keys;

#[derive(Clone, Debug)]
pub struct Session {
    pub id: SessionId,
    pub key: SessionKey,
    pub ttl_ms: u32,
    pub generation: Generation,
    pub renewal: u64,
    pub seq: u64,
    pub acked: u64,
    pub replies: BTreeMap<u64, OperationReply>,
}

/// A live claim. It holds its locks if it has tokens.
#[derive(Clone, Debug)]
pub struct Claim {
    pub name: ClaimRef,
    /// The claim id as others see it.
    pub id: ClaimId,
    pub owner: OwnerId,
    pub locks: Vec<LockRequest>,
    pub priority: u8,
    pub arrival: u64,
    pub overtakes: u32,
    pub tokens: Vec<u64>,
    pub break_requested: bool,
    pub value: Option<Arc<str>>,
    /// Only of a durable claim.
    pub lease: Option<Lease>,
}

impl Claim {
    pub fn waits(&self) -> bool {
        self.tokens.is_empty()
    }

    /// Whether the claim has ended for its owner, and only its minimum hold keeps the locks closed.
    pub fn is_min_hold(&self) -> bool {
        self.lease.as_ref().is_some_and(|lease| lease.is_min_hold)
    }

    pub fn position(&self) -> (u8, u64) {
        let rank = if self.overtakes >= 64 {
            0
        } else {
            PRIORITY_MAX + 1 - self.priority
        };
        (rank, self.arrival)
    }

    pub fn mode(&self, lock: &LockName) -> Option<Mode> {
        self.locks
            .iter()
            .find(|request| request.name == *lock)
            .map(|request| request.mode)
    }
}

#[derive(Clone, Debug, Default)]
pub struct ReferenceModel {
    pub sessions: Vec<Session>,
    pub claims: Vec<Claim>,
    pub delays: Vec<(LockName, u64, u32)>,
    pub policies: Vec<(Arc<str>, Policy)>,
    pub token: u64,
    pub arrival: u64,
    pub delay: u64,
    /// The effects and the history records of the last command.
    pub effects: Vec<ComparedEffect>,
    pub history: Vec<PastEvent>,
    pub lock_order: LockOrder,
    /// Durable claims that await consent.
    pub pending: Vec<PendingClaim>,
    /// Durable claims that have ended.
    pub ended: Vec<EndedClaim>,
    pub closures: Vec<(Arc<str>, Closure)>,
    /// The prefixes of the policies whose quota a claim has used. Ended claims stay here.
    pub counted: BTreeMap<ClaimRef, Vec<Arc<str>>>,
    pub keys: Keys,
    pub table_version: u32,
    /// The revision of the last logged step of the clock.
    pub clock_revision: Revision,
    /// The table's last revision after each command.
    pub revisions: Vec<Revision>,
    /// The grants and victims that the table chose for the last command, in order.
    choices: VecDeque<Choice>,
}

impl ReferenceModel {
    /// Applies one command. `outcome` is the result of the same command in the table.
    pub fn apply(&mut self, command: &Command, outcome: &Outcome) -> Reply {
        self.effects.clear();
        self.history.clear();
        self.choices = outcome.choices.iter().cloned().collect();
        let reply = match command {
            Command::FirstFormat(_) => unreachable!("the schedules have no migrated log"),
            Command::Fleet(_) => unreachable!("the schedules have one cluster"),
            Command::Transact(transaction) => {
                Reply::Durable(Box::new(self.transact(transaction, outcome)))
            }
            Command::OpenSession(open) => {
                self.open(open.key, open.ttl_ms, open.generation, outcome)
            }
            Command::Renew(all) => {
                Reply::Renewed(all.iter().map(|item| self.renew(item)).collect())
            }
            Command::Expire {
                session,
                renewal: number,
            } => {
                let last = self.session(*session).map(|session| session.renewal);
                let expires = last == Some(number.0);
                if expires {
                    self.end_session(*session, EndCause::SessionExpired);
                }
                Reply::Expired(expires)
            }
            Command::Operate(operation) => Reply::Operated(self.operate(operation, outcome)),
            Command::EndLockDelay {
                lock,
                number: delay,
            } => {
                let before = self.delays.len();
                self.delays
                    .retain(|(name, delay_number, _)| name != lock || *delay_number != delay.0);
                Reply::LockDelayEnded(self.delays.len() < before)
            }
            Command::Break(request) => Reply::Broken(self.break_lock(&request.lock, request.force)),
            Command::SetPolicy { prefix, policy } => {
                self.policies.retain(|(old, _)| old != prefix);
                self.policies
                    .extend(policy.iter().map(|policy| (prefix.clone(), policy.clone())));
                Reply::PolicySet(Ok(()))
            }
            Command::ReplacePolicies(_) => unreachable!("the schedules set single policies"),
            Command::TrimHistory { up_to } => {
                self.ended.retain(|ended| ended.revision > Some(*up_to));
                Reply::Done
            }
            Command::LimitHistory { .. } => Reply::Done,
            Command::Hint(_) => unreachable!("the schedules have no hints"),
            Command::DenyWaiter { .. } => unreachable!("the schedules have no access rules"),
            Command::SetQuota { .. } => unreachable!("the schedules have no quota"),
            Command::SetTableVersion(version) => {
                self.table_version = self.table_version.max(*version);
                Reply::Done
            }
            Command::ServeQueues
            | Command::Sweep(_)
            | Command::EndDeadlock(_)
            | Command::ResolveDeadlock { .. } => {
                unreachable!("commands on such small tables defer nothing")
            }
            Command::SetClosure { prefix, closure } => {
                self.set_closure(prefix, closure.as_ref());
                Reply::Done
            }
            Command::EndClosureGrace { prefix, since } => {
                self.end_closure_grace(prefix, *since);
                Reply::Done
            }
            Command::Take(take) => Reply::Durable(Box::new(self.take(take, outcome))),
            Command::RenewLeases(all) => {
                Reply::LeasesRenewed(all.iter().map(|item| self.renew_lease(item)).collect())
            }
            Command::ReleaseDurable(release) => {
                Reply::Durable(Box::new(self.release_durable(release)))
            }
            Command::ExpireLeases(all) => {
                all.iter()
                    .for_each(|(claim, it)| self.expire_lease(*claim, *it));
                Reply::Done
            }
            Command::Vote(vote) => {
                let voted = DurableReply::Voted(self.vote(vote, outcome));
                Reply::Durable(Box::new(voted))
            }
            Command::EndConsent { claim } => {
                self.end_consent(*claim, Some(Refusal::ConsentTimeout));
                Reply::Done
            }
            Command::AdvanceClock { since, ms } => {
                self.advance_clock(*since, *ms);
                Reply::Done
            }
        };
        self.apply_choices();
        self.revisions.push(outcome.revision);
        reply
    }

    /// The first revision of the present command.
    pub fn next_revision(&self) -> Revision {
        Revision(self.revisions.last().map_or(0, |last| last.0) + 1)
    }

    pub fn session(&self, id: SessionId) -> Option<&Session> {
        self.sessions.iter().find(|session| session.id == id)
    }

    pub fn claim(&self, name: ClaimRef) -> Option<&Claim> {
        self.claims.iter().find(|claim| claim.name == name)
    }

    /// The policy with the longest matching prefix.
    pub fn policy(&self, lock: &LockName) -> Option<&(Arc<str>, Policy)> {
        let matching = self
            .policies
            .iter()
            .filter(|(prefix, _)| lock.as_str().starts_with(&**prefix));
        matching.max_by_key(|(prefix, _)| prefix.len())
    }

    /// The rules of all policies that demand consent for one of these locks.
    pub fn consent_rules(&self, locks: &[LockRequest]) -> Vec<ConsentRule> {
        let policies = locks
            .iter()
            .filter_map(|request| self.policy(&request.name));
        let rules = policies.filter_map(|(_, policy)| policy.consent.clone());
        rules.collect()
    }

    /// The holders of `lock`, and the waiters ahead of `claim`.
    pub fn ahead<'a>(
        &'a self,
        claim: &'a Claim,
        lock: &'a LockName,
    ) -> impl Iterator<Item = &'a Claim> {
        self.claims.iter().filter(move |other| {
            let before = !other.waits() || other.position() < claim.position();
            other.name != claim.name && other.mode(lock).is_some() && before
        })
    }

    /// Whether `claim` can have `lock` beside the claims `ahead`.
    pub fn fits<'a>(
        &self,
        claim: &Claim,
        lock: &LockName,
        ahead: impl Iterator<Item = &'a Claim>,
    ) -> bool {
        let modes: Vec<Mode> = ahead.filter_map(|other| other.mode(lock)).collect();
        let taken = modes.iter().map(|mode| match mode {
            Mode::Semaphore { permits, .. } => Some(u64::from(*permits)),
            Mode::Exclusive | Mode::Shared => None,
        });
        match claim.mode(lock) {
            None => false,
            Some(Mode::Exclusive) => modes.is_empty(),
            Some(Mode::Shared) => modes.iter().all(|mode| *mode == Mode::Shared),
            Some(Mode::Semaphore { permits, limit }) => {
                let limit = self.limit(lock).unwrap_or(limit);
                // A claim that was accepted under a greater limit needs all permits of the present limit.
                let needed = u64::from(permits.min(limit));
                let taken = taken.sum::<Option<u64>>();
                taken.is_some_and(|taken| taken + needed <= u64::from(limit))
            }
        }
    }

    /// The limit of a semaphore: that of the policy, else the smallest that a live claim states.
    pub fn limit(&self, lock: &LockName) -> Option<u32> {
        let stated = self
            .claims
            .iter()
            .filter_map(|claim| match claim.mode(lock) {
                Some(Mode::Semaphore { limit, .. }) => Some(limit),
                Some(Mode::Exclusive | Mode::Shared) | None => None,
            });
        let policy = self
            .policy(lock)
            .and_then(|(_, policy)| policy.semaphore_limit);
        policy.or(stated.min())
    }

    fn delay_of(&self, lock: &LockName) -> Option<u32> {
        self.delays
            .iter()
            .find(|(name, _, _)| name == lock)
            .map(|(_, _, delay_ms)| *delay_ms)
    }

    fn open(
        &mut self,
        key: SessionKey,
        ttl_ms: u32,
        generation: Generation,
        outcome: &Outcome,
    ) -> Reply {
        if !self.sessions.iter().any(|session| session.key == key) {
            let id = outcome.new_session();
            let (acked, replies) = (0, BTreeMap::new());
            self.sessions.push(Session {
                id,
                key,
                ttl_ms,
                generation,
                renewal: 0,
                seq: 0,
                acked,
                replies,
            });
            self.effects.push(ComparedEffect::Timer(id, 0, ttl_ms));
        }
        let found = self.sessions.iter_mut().find(|session| session.key == key);
        let session = found.expect("the session exists or was just opened");
        if generation < session.generation {
            return Reply::SessionTakenOver;
        }
        if generation > session.generation {
            session.generation = generation;
            session.acked = session.seq;
            session.replies.clear();
        }
        Reply::SessionOpened {
            session: session.id,
            generation,
            ttl_ms: session.ttl_ms,
        }
    }

    fn renew(&mut self, renewal: &Renewal) -> RenewalReply {
        let Some(session) = self
            .sessions
            .iter_mut()
            .find(|item| item.id == renewal.session)
        else {
            return RenewalReply::UnknownSession;
        };
        if renewal.generation != session.generation || renewal.number.0 <= session.renewal {
            return RenewalReply::Superseded;
        }
        session.renewal = renewal.number.0;
        self.effects.push(ComparedEffect::Timer(
            session.id,
            session.renewal,
            session.ttl_ms,
        ));
        RenewalReply::Renewed {
            number: RenewalNumber(session.renewal),
            ttl_ms: session.ttl_ms,
        }
    }

    fn end_session(&mut self, id: SessionId, cause: EndCause) {
        self.effects.push(ComparedEffect::SessionEnded(id, cause));
        self.pending.retain(|pending| pending.name.session != id);
        // Waiting claims end first, so that no lock is granted to the ended session.
        for is_waiting in [true, false] {
            let ended = |claim: &&Claim| claim.name.session == id && claim.waits() == is_waiting;
            // A durable claim stays if its sidecar has confirmed the grant.
            let is_confirmed = |claim: &Claim| claim.lease.as_ref().is_some_and(|it| it.number > 0);
            let ended = self.claims.iter().filter(ended);
            let ended = ended.filter(|claim| !is_confirmed(claim));
            let mut names: Vec<ClaimRef> = ended.map(|claim| claim.name).collect();
            names.sort_unstable();
            for name in names {
                self.end_claim(name, cause);
            }
        }
        self.sessions.retain(|session| session.id != id);
    }

    /// Removes a claim. If the claim died, its locks stay closed for their lock-delay.
    pub fn end_claim(&mut self, name: ClaimRef, cause: EndCause) {
        let index = self.claims.iter().position(|claim| claim.name == name);
        let claim = self
            .claims
            .remove(index.expect("only live claims are ended"));
        if let Some(lease) = claim.lease.as_ref().filter(|lease| !lease.is_min_hold) {
            self.remember(&claim, lease, cause);
        }
        if claim.waits() {
            self.history.push(PastEvent::Left(name, cause));
            return;
        }
        self.history
            .push(PastEvent::Ended(name, claim.tokens, cause));
        if !cause.is_death() {
            return;
        }
        for request in &claim.locks {
            let delay_ms = self
                .policy(&request.name)
                .map_or(0, |(_, policy)| policy.lock_delay_ms);
            if delay_ms > 0 {
                self.delay += 1;
                let delay_ms = self
                    .delay_of(&request.name)
                    .map_or(delay_ms, |old| old.max(delay_ms));
                self.delays.retain(|(lock, _, _)| *lock != request.name);
                self.delays
                    .push((request.name.clone(), self.delay, delay_ms));
                self.effects.push(ComparedEffect::Delay(
                    request.name.clone(),
                    DelayNumber(self.delay),
                    delay_ms,
                ));
            }
        }
    }

    fn operate(&mut self, operation: &SequencedOperation, outcome: &Outcome) -> SequencedReply {
        let Some(session) = self
            .sessions
            .iter_mut()
            .find(|item| item.id == operation.session)
        else {
            return SequencedReply::UnknownSession;
        };
        if operation.generation != session.generation {
            return SequencedReply::Superseded;
        }
        if operation.seq.0 > session.seq + 1 {
            return SequencedReply::Gap {
                expected: Seq(session.seq + 1),
            };
        }
        session.acked = session.acked.max(operation.acked.0.min(session.seq));
        let acked = session.acked;
        session.replies.retain(|seq, _| *seq > acked);
        if operation.seq.0 <= session.seq {
            let reply_kept = session.replies.get(&operation.seq.0).cloned();
            return reply_kept.map_or(SequencedReply::Forgotten, SequencedReply::Applied);
        }
        session.seq += 1;
        let name = ClaimRef {
            session: operation.session,
            seq: operation.seq,
        };
        let reply = match &operation.operation {
            Operation::Acquire(acquire) => self.acquire(name, acquire, outcome),
            Operation::Release(release) => self.release(operation.session, release),
            Operation::Denied(lock) => {
                OperationReply::Refused(Refusal::Denied { lock: lock.clone() })
            }
            Operation::SetValue { claim, value } => {
                let name = ClaimRef {
                    session: operation.session,
                    seq: *claim,
                };
                let is_holding = |claim: &&mut Claim| claim.name == name && !claim.waits();
                let claim = self.claims.iter_mut().find(is_holding);
                let found = claim.map(|claim| claim.value = Some(value.clone()));
                OperationReply::ValueSet(found.is_some())
            }
            Operation::Withdraw { .. } => unreachable!("the schedules have no withdrawals"),
            Operation::KeepMinHold(_) => {
                unreachable!("only durable claims have minimum holds in the schedules")
            }
            Operation::Delegate { .. }
            | Operation::AcquireReserved { .. }
            | Operation::ReturnDelegation(_)
            | Operation::ReportInUse { .. }
            | Operation::RefillTokens { .. }
            | Operation::ReportTurn(_)
            | Operation::ReassignWaiter { .. } => unreachable!("the schedules have no delegations"),
            Operation::CloseSession => {
                self.end_session(operation.session, EndCause::SessionClosed);
                OperationReply::SessionClosed
            }
        };
        if let Some(session) = self
            .sessions
            .iter_mut()
            .find(|item| item.id == operation.session)
        {
            // A resend must get exactly the original reply.
            session
                .replies
                .extend(outcome.applied().map(|reply| (operation.seq.0, reply)));
        }
        SequencedReply::Applied(reply)
    }

    fn release(&mut self, session: SessionId, release: &Release) -> OperationReply {
        let name = ClaimRef {
            session,
            seq: release.claim,
        };
        let previous_state = match self.claim(name) {
            None => PreviousState::Gone,
            Some(claim) if claim.waits() => PreviousState::Waiting,
            Some(_) => PreviousState::Held,
        };
        if previous_state != PreviousState::Gone {
            self.end_claim(name, release.cause);
        }
        OperationReply::Ended {
            revision: Revision(0),
            previous_state,
        }
    }

    fn break_lock(&mut self, lock: &LockName, force: bool) -> BreakReply {
        let is_holding = |claim: &&Claim| claim.mode(lock).is_some() && !claim.waits();
        let holders = self
            .claims
            .iter()
            .filter(is_holding)
            .map(|claim| claim.name);
        let mut holders: Vec<ClaimRef> = holders.collect();
        holders.sort_unstable();
        for name in &holders {
            if force {
                self.end_claim(*name, EndCause::Broken);
                self.effects
                    .push(ComparedEffect::ClaimEnded(*name, EndCause::Broken));
            } else {
                self.request_release(*name);
            }
        }
        match (holders.is_empty(), force) {
            (true, _) => BreakReply::NotHeld,
            (false, true) => BreakReply::Freed,
            (false, false) => BreakReply::Requested,
        }
    }

    /// Asks a sidecar to release a claim. A durable claim gets no more renewals instead, and a minimum hold ends.
    pub fn request_release(&mut self, name: ClaimRef) {
        let claim = self.claims.iter_mut().find(|claim| claim.name == name);
        let claim = claim.expect("the claim is one of the holders");
        if claim.is_min_hold() {
            return self.end_claim(name, EndCause::Broken);
        }
        if std::mem::replace(&mut claim.break_requested, true) {
            return;
        }
        self.history.push(PastEvent::BreakRequested(name));
        match &mut claim.lease {
            Some(lease) if lease.is_last => {
                (lease.ending, lease.is_last) = (Some(EndCause::Broken), false)
            }
            Some(lease) => _ = lease.ending.get_or_insert(EndCause::Broken),
            None => self.effects.push(ComparedEffect::BreakRequested(name)),
        }
    }

    pub fn acquire(
        &mut self,
        name: ClaimRef,
        acquire: &Acquire,
        outcome: &Outcome,
    ) -> OperationReply {
        let mut errors = self.request_errors(acquire);
        errors.extend(self.closed_refusal(&acquire.locks));
        if !name.is_durable() && !self.consent_rules(&acquire.locks).is_empty() {
            errors.push(Refusal::Invalid("".into()));
        }
        errors.extend(self.quota_refusal(name, &acquire.locks));
        if let Some(first) = errors.first() {
            // If a request has several errors, the table may report any of them.
            let reported = errors
                .iter()
                .find(|item| outcome.refusal().as_ref() == Some(*item));
            return OperationReply::Refused(reported.unwrap_or(first).clone());
        }
        self.count_claim(name, &acquire.locks);
        self.arrival += 1;
        self.claims.push(Claim {
            name,
            id: acquire.info.claim_id.clone(),
            owner: acquire.info.owner.clone(),
            locks: acquire.locks.clone(),
            priority: acquire.info.priority,
            arrival: self.arrival,
            overtakes: 0,
            tokens: Vec::new(),
            break_requested: false,
            value: acquire.value.clone(),
            lease: None,
        });
        let claim = self.claims.last().expect("just pushed");
        if self.grantable(claim) {
            return OperationReply::Granted(self.grant(name));
        }
        if !acquire.wait {
            let refusal = self.blocked_refusal(claim, outcome);
            self.claims.pop();
            return OperationReply::Refused(refusal);
        }
        if let Some(refusal) = self.queue_full_refusal(claim) {
            self.claims.pop();
            return OperationReply::Refused(refusal);
        }
        let ahead = self.waiters_ahead(claim);
        if let Some(Refusal::Deadlock(cycle)) = outcome.raw_refusal() {
            super::deadlock::check_victim(self, name, cycle);
            self.claims.pop();
            self.history.push(PastEvent::Deadlocked(name));
            return OperationReply::Refused(Refusal::Deadlock(Vec::new()));
        }
        self.history.push(PastEvent::Queued(name));
        OperationReply::Queued {
            revision: Revision(0),
            ahead,
            blocked_by: None,
        }
    }

    /// How many claims are ahead of this one in the longest of its queues.
    pub fn waiters_ahead(&self, claim: &Claim) -> u32 {
        let ahead = claim.locks.iter().map(|request| {
            self.ahead(claim, &request.name)
                .filter(|other| other.waits())
                .count()
        });
        u32::try_from(ahead.max().unwrap_or(0)).expect("few claims")
    }

    /// All errors of a request that do not depend on holders and waiters.
    fn request_errors(&self, acquire: &Acquire) -> Vec<Refusal> {
        let mut all = Vec::new();
        if acquire.locks.is_empty() || acquire.info.priority > PRIORITY_MAX {
            all.push(Refusal::Invalid("".into()));
        }
        for (index, request) in acquire.locks.iter().enumerate() {
            if acquire.locks[..index]
                .iter()
                .any(|earlier| earlier.name == request.name)
            {
                all.push(Refusal::Invalid("".into()));
            }
            let Mode::Semaphore {
                permits,
                limit: stated,
            } = request.mode
            else {
                continue;
            };
            if permits == 0 || permits > stated {
                all.push(Refusal::Invalid("".into()));
            }
            let lock = request.name.clone();
            let other = self.limit(&lock).filter(|limit| *limit != stated);
            all.extend(other.map(|limit| Refusal::SemaphoreLimit { lock, limit }));
        }
        all
    }

    fn queue_full_refusal(&self, claim: &Claim) -> Option<Refusal> {
        claim.locks.iter().find_map(|request| {
            let (prefix, policy) = self.policy(&request.name)?;
            let waiters_max = policy.waiters_max?;
            let is_waiting = |other: &&Claim| {
                other.waits() && other.name != claim.name && other.mode(&request.name).is_some()
            };
            let full = self.claims.iter().filter(is_waiting).count() >= waiters_max as usize;
            let (lock, policy) = (request.name.clone(), prefix.clone());
            full.then_some(Refusal::QueueFull {
                lock,
                waiters_max,
                policy_prefix: policy,
            })
        })
    }

    /// The reason why a claim cannot be granted now.
    fn blocked_refusal(&self, claim: &Claim, outcome: &Outcome) -> Refusal {
        let blocks = |request: &&LockRequest| {
            let ahead = self.ahead(claim, &request.name);
            self.delay_of(&request.name).is_some() || !self.fits(claim, &request.name, ahead)
        };
        let request = claim
            .locks
            .iter()
            .find(blocks)
            .expect("the claim is not grantable");
        let lock = request.name.clone();
        if let Some(delay_ms) = self.delay_of(&lock) {
            return Refusal::LockDelay { lock, delay_ms };
        }
        let others = || {
            let others = self.claims.iter().filter(|other| other.name != claim.name);
            others.filter(|other| other.mode(&request.name).is_some())
        };
        let count =
            |is_waiting| others().filter(|other| other.waits() == is_waiting).count() as u32;
        // The table may name any of the holders. Only if there is none, it names the first waiter.
        let named = outcome.named_holder();
        let named = others().find(|other| !other.waits() && Some(other.name) == named);
        let first = || others().min_by_key(|other| (other.waits(), other.position()));
        let holder = named.or_else(first).expect("another claim blocks this one");
        Refusal::Held {
            lock,
            holder: Box::new(super::outcome::claim_summary(holder)),
            holder_count: count(false),
            waiter_count: count(true),
            lease_left_ms: None,
        }
    }

    pub fn grantable(&self, claim: &Claim) -> bool {
        claim.locks.iter().all(|request| {
            self.delay_of(&request.name).is_none()
                && self.fits(claim, &request.name, self.ahead(claim, &request.name))
        })
    }

    /// Gives a claim its tokens, and counts the overtakes of earlier waiters with lower priority.
    fn grant(&mut self, name: ClaimRef) -> Grant {
        let claim = self
            .claim(name)
            .expect("only live claims are granted")
            .clone();
        for other in self
            .claims
            .iter_mut()
            .filter(|other| other.waits() && other.overtakes < 64)
        {
            let overtaken = other.priority < claim.priority && other.arrival < claim.arrival;
            if overtaken
                && claim
                    .locks
                    .iter()
                    .any(|request| other.mode(&request.name).is_some())
            {
                other.overtakes += 1;
            }
        }
        let inversions =
            self.lock_order
                .record_grant(&self.claims, &claim, &self.policies, self.table_version);
        let inversions = inversions.into_iter();
        self.effects
            .extend(inversions.map(|(edge, len)| ComparedEffect::Inverted(edge, len)));
        let first = self.token + 1;
        self.token += claim.locks.len() as u64;
        let tokens: Vec<u64> = (first..=self.token).collect();
        let granted = self.claims.iter_mut().find(|item| item.name == name);
        let granted = granted.expect("looked up above");
        granted.tokens.clone_from(&tokens);
        if let Some(lease) = &mut granted.lease {
            let command = self.revisions.len();
            (lease.granted_by, lease.renewed_by, lease.logged_ms) = (command, command, 0);
        }
        self.history.push(PastEvent::Granted(name, tokens.clone()));
        super::outcome::grant(name, &tokens)
    }

    /// Applies the grants and victims that the table chose, and checks that each was correct and none is missing.
    fn apply_choices(&mut self) {
        while let Some(next) = self.choices.pop_front() {
            match next {
                Choice::Grant(name) => {
                    let legal = self
                        .claim(name)
                        .is_some_and(|item| item.waits() && self.grantable(item));
                    assert!(legal, "{name:?} was granted, but must wait");
                    let grant = self.grant(name);
                    self.effects.push(ComparedEffect::Granted(grant));
                }
                Choice::Abort(name, cycle) => {
                    super::deadlock::check_victim(self, name, &cycle);
                    self.end_claim(name, EndCause::Deadlock);
                    self.effects
                        .push(ComparedEffect::ClaimEnded(name, EndCause::Deadlock));
                }
            }
        }
        let grantable = self
            .claims
            .iter()
            .find(|claim| claim.waits() && self.grantable(claim));
        assert!(
            grantable.is_none(),
            "a grantable claim still waits: {grantable:?}"
        );
        let deadlocked = super::deadlock::on_cycles(self);
        assert!(
            deadlocked.is_empty(),
            "an undetected deadlock of {deadlocked:?}"
        );
    }
}
