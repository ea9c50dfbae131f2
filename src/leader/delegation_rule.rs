//! Decides which sidecar has earned the delegation of a lock: rule S22 of `docs/internals/protocol.md`.
//!
//! The rule affects only speed. So its counts are not replicated, and it may forget them at any time.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::clock::Instant;
use sidelock_table::Table;
use sidelock_table::claim::{LockRequest, Mode};
use sidelock_table::command::{Command, DelegationReturn, Operation};
use sidelock_table::delegation::lifecycle::{BURST_CLAIMS, BURST_MEMORY, IDLE_TIMEOUT};
use sidelock_table::id::{ClaimRef, LockName, SessionId};

/// So many claims in a row earn a delegation. With two, a fifth of the claims of four equal pods would wait for a recall.
const CLAIMS_IN_A_ROW: u64 = 3;
/// After an exclusive claim, shared ones need a longer run, because the next exclusive one has to wait for all their sidecars.
const SHARED_AFTER_EXCLUSIVE: u64 = 16;
/// What is left of a higher score after a rest. Two delegations in vain then end the memory of a burst.
const RESTED_SCORE_MAX: u64 = 4 * BURST_CLAIMS;
/// Locks in each of the two maps, which take 3 MiB together.
const LOCKS_MAX: usize = 16_384;

/// The recent use of each lock, by the hash of its name.
#[derive(Debug, Default)]
pub(crate) struct DelegationRule {
    newer: BTreeMap<u64, LockUsage>,
    /// Dropped when `newer` is full.
    older: BTreeMap<u64, LockUsage>,
}

#[derive(Debug, Clone, Copy)]
struct LockUsage {
    used_at: Instant,
    main_user: Option<SessionId>,
    /// Grows with each claim of the main user, and falls by over a half with each other claim. If it fell to zero, a pod that
    /// makes nine claims in ten would grant only two thirds locally.
    score: u64,
    /// After so many more shared claims, the lock counts as only shared.
    shared_needed: u64,
}

impl DelegationRule {
    /// Counts the claims of an entry. A request for a delegation that is not earned then asks for no tokens, which makes it a
    /// plain claim at every table version. Returns the claims whose sidecars should ask for the delegation next time.
    pub fn review(
        &mut self,
        now: Instant,
        table: &Table,
        commands: &mut [Command],
        is_paused: impl Fn(&LockName) -> bool,
    ) -> BTreeSet<ClaimRef> {
        let mut earned = BTreeSet::new();
        for command in commands {
            let Command::Operate(operate) = command else {
                self.count_other_claims(now, table, command);
                continue;
            };
            let (session, seq) = (operate.session, operate.seq);
            let (acquire, block_size) = match &mut operate.operation {
                Operation::Acquire(acquire) | Operation::AcquireReserved { acquire, .. } => {
                    (acquire, None)
                }
                Operation::Delegate {
                    acquire,
                    block_size,
                } => (acquire, Some(block_size)),
                Operation::ReturnDelegation(returned) if !returned.has_more => {
                    self.count_local_grants(now, table, session, returned);
                    continue;
                }
                _ => continue,
            };
            let [wanted] = acquire.locks.as_slice() else {
                self.count_other_claims(now, table, command);
                continue;
            };
            let needed = self.count_claim(now, table, session, wanted);
            if needed <= 1 && table.can_be_delegated(&wanted.name) {
                earned.insert(ClaimRef { session, seq });
            }
            if let Some(size) = block_size.filter(|_| needed > 0 || is_paused(&wanted.name)) {
                *size = 0;
            }
        }
        earned
    }

    /// Returns how many more such claims would earn the delegation.
    fn count_claim(
        &mut self,
        now: Instant,
        table: &Table,
        session: SessionId,
        wanted: &LockRequest,
    ) -> u64 {
        let (usage, waiters) = self.usage(now, table, &wanted.name, Some(session));
        // Like readers, the users of a semaphore do not disturb each other while permits are left.
        let is_shared = wanted.mode != Mode::Exclusive && table.is_grantable_now(wanted);
        usage.count(Some(session), is_shared, 1);
        let is_main_user = usage.main_user == Some(session) && wanted.mode.limit().is_none();
        // Claims that still wait prove nothing: several pods can fill a queue in runs.
        let as_main_user = (CLAIMS_IN_A_ROW + waiters).saturating_sub(usage.score);
        match is_main_user {
            _ if mutants::is_active(Mutant::UnearnedDelegation) => 0,
            true => as_main_user.min(usage.shared_needed),
            false => usage.shared_needed,
        }
    }

    /// Durable claims, keys and claims of several locks cannot use a delegation.
    fn count_other_claims(&mut self, now: Instant, table: &Table, command: &Command) {
        for name in command.requested_locks() {
            self.usage(now, table, name, None).0.count(None, false, 1);
        }
    }

    /// A delegation that has made no local grant was in vain, and counts against its sidecar.
    fn count_local_grants(
        &mut self,
        now: Instant,
        table: &Table,
        session: SessionId,
        returned: &DelegationReturn,
    ) {
        let seq = returned.delegation;
        let claim = ClaimRef { session, seq };
        // The claims of a turn were counted when they joined the queue.
        let delegation = table.claim(claim).filter(|_| !table.is_turn(claim));
        if let Some(lock) = delegation.and_then(|it| it.locks.first()) {
            let (usage, waiters) = self.usage(now, table, &lock.name, Some(session));
            let is_shared = lock.mode != Mode::Exclusive;
            match returned.grant_count {
                0 if waiters == 0 => usage.count(None, is_shared, 0),
                // The waiter that has recalled it was counted already.
                0 => {}
                grants => usage.count(Some(session), is_shared, grants),
            }
        }
    }

    /// Also returns the length of the lock's queue. A lock that has rested starts afresh, unless `user` has made a burst before.
    fn usage(
        &mut self,
        now: Instant,
        table: &Table,
        name: &LockName,
        user: Option<SessionId>,
    ) -> (&mut LockUsage, u64) {
        if self.newer.len() >= LOCKS_MAX {
            self.older = std::mem::take(&mut self.newer);
        }
        let unused = LockUsage {
            used_at: now,
            main_user: None,
            score: 0,
            shared_needed: CLAIMS_IN_A_ROW,
        };
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(name.as_str());
        let earlier = || self.older.get(&hash).copied().unwrap_or(unused);
        let usage = self.newer.entry(hash).or_insert_with(earlier);
        let waiters = table.lock(name).map_or(0, |lock| lock.queue.len());
        let rest = now.since(usage.used_at);
        if waiters == 0 && rest >= IDLE_TIMEOUT {
            let is_burst =
                usage.score >= BURST_CLAIMS && !mutants::is_active(Mutant::BurstForgotten);
            let (main_user, score) = (usage.main_user, usage.score.min(RESTED_SCORE_MAX));
            *usage = unused;
            if is_burst && rest < BURST_MEMORY && user == main_user {
                (usage.main_user, usage.score) = (main_user, score);
            }
        }
        usage.used_at = now;
        (usage, waiters as u64)
    }
}

impl LockUsage {
    fn count(&mut self, user: Option<SessionId>, is_shared: bool, claims: u64) {
        self.shared_needed = match is_shared {
            true => self.shared_needed.saturating_sub(claims),
            false => SHARED_AFTER_EXCLUSIVE,
        };
        if user.is_some() && user == self.main_user {
            self.score = self.score.saturating_add(claims);
            return;
        }
        self.score = (self.score / 2).saturating_sub(1);
        if self.score < claims {
            (self.main_user, self.score) = (user, claims);
        }
    }
}
