//! Checks each transition of the table: tokens increase, no claim is overtaken within its priority, permits stay
//! within limits, and watchers are notified.

use std::collections::{BTreeMap, BTreeSet};

use sidelock_table::claim::Mode;
use sidelock_table::command::Command;
use sidelock_table::effect::Effect;
use sidelock_table::id::{ClaimRef, LockName};
use sidelock_table::reply::Reply;
use sidelock_table::state::lock_table::{Counters, LockDelay, StoredKey, StoredObject};

use super::comparison::Run;
use super::outcome::{Outcome, PastEvent};
use super::reference_model::Claim;

type LockState = (Vec<ClaimRef>, Vec<ClaimRef>, Option<LockDelay>);

/// The visible state before a command.
pub struct Before {
    counters: Counters,
    locks: BTreeMap<LockName, LockState>,
    watched: BTreeMap<StoredKey, StoredObject>,
}

impl Before {
    pub fn new(run: &Run) -> Self {
        Self {
            counters: run.table.counters(),
            locks: lock_states(run),
            watched: watched_objects(run),
        }
    }

    /// Panics if the change since `self` violates an invariant.
    pub fn check_transition(&self, run: &Run, command: &Command, outcome: &Outcome) {
        let (before, after) = (self.counters, run.table.counters());
        let has_increased = before.revision <= after.revision
            && before.last_token <= after.last_token
            && before.last_delay <= after.last_delay
            && before.last_arrival <= after.last_arrival;
        assert!(
            has_increased,
            "a counter decreased: {before:?} to {after:?}"
        );
        for revision in &outcome.revisions {
            let is_within = before.revision < *revision && *revision <= after.revision;
            assert!(
                is_within,
                "{revision} is not within {} to {}",
                before.revision, after.revision
            );
        }
        if let Reply::SessionOpened { session, .. } = &outcome.raw {
            let is_new = session.0 > before.revision.0;
            let is_timer = |timer: &super::outcome::ComparedEffect| {
                matches!(timer, super::outcome::ComparedEffect::Timer(..))
            };
            assert_eq!(
                is_new,
                outcome.effects.iter().any(is_timer),
                "only a new session starts a timer"
            );
        }
        let history = run.history_since(before.revision);
        if !matches!(command, Command::TrimHistory { .. }) {
            assert_eq!(
                history, run.model.history,
                "left: the table's history, right: the model's"
            );
        }
        self.check_tokens(&history);
        for granted in history.iter().filter_map(granted) {
            if let Some(claim) = run.model.claim(granted) {
                check_priority(run, claim);
                check_permits(run, claim);
            }
        }
        self.check_notifications(run, outcome);
        self.check_notices(run, outcome);
    }

    /// The nodes time leases, closures and consents, and send policies. So they must learn of each change.
    fn check_notices(&self, run: &Run, outcome: &Outcome) {
        let current = watched_objects(run);
        for key in self.watched.keys().chain(current.keys()) {
            let notice = match key {
                StoredKey::Lease(claim) => Effect::DurableChanged(*claim),
                StoredKey::PendingConsent(_) => Effect::ConsentsChanged,
                StoredKey::Closure(_) => Effect::ClosuresChanged,
                _policy => Effect::PoliciesChanged,
            };
            assert!(
                self.watched.get(key) == current.get(key) || outcome.notices.contains(&notice),
                "{key:?} changed without {notice:?}"
            );
        }
    }

    /// Every token is greater than all earlier tokens, and thus greater than those of all earlier incompatible
    /// holders.
    fn check_tokens(&self, history: &[PastEvent]) {
        let mut last = self.counters.last_token;
        for event in history {
            if let PastEvent::Granted(name, tokens) = event {
                for token in tokens {
                    assert!(last < *token, "{name:?} got token {token} after {last}");
                    last = *token;
                }
            }
        }
    }

    fn check_notifications(&self, run: &Run, outcome: &Outcome) {
        let current = lock_states(run);
        let names: BTreeSet<&LockName> = self.locks.keys().chain(current.keys()).collect();
        let unused_lock = || (Vec::new(), Vec::new(), None);
        for name in names {
            let old = self.locks.get(name).cloned().unwrap_or_else(unused_lock);
            let new = current.get(name).cloned().unwrap_or_else(unused_lock);
            let notifications = outcome
                .changed
                .iter()
                .filter(|changed| *changed == name)
                .count();
            assert!(
                notifications <= 1,
                "{name} has {notifications} notifications in one command"
            );
            assert!(
                old == new || notifications == 1,
                "{name} changed without a notification"
            );
        }
    }
}

fn granted(history: &PastEvent) -> Option<ClaimRef> {
    match history {
        PastEvent::Granted(name, _) => Some(*name),
        _ => None,
    }
}

fn watched_objects(run: &Run) -> BTreeMap<StoredKey, StoredObject> {
    let is_watched = |key: &StoredKey| {
        matches!(
            key,
            StoredKey::Lease(_)
                | StoredKey::PendingConsent(_)
                | StoredKey::Closure(_)
                | StoredKey::Policy(_)
        )
    };
    let watched = run.stored.iter().filter(|(key, _)| is_watched(key));
    watched
        .map(|(key, object)| (key.clone(), object.clone()))
        .collect()
}

fn lock_states(run: &Run) -> BTreeMap<LockName, LockState> {
    let locks = run.table.locks_after(None);
    let visible = locks.map(|(name, lock)| {
        let holders = lock.holders.claims().copied().collect();
        let queue = lock.queue.claims().copied().collect();
        (name.clone(), (holders, queue, *lock.delay))
    });
    visible.collect()
}

/// No earlier claim of the same priority waits for one of the granted locks in an incompatible mode.
fn check_priority(run: &Run, granted: &Claim) {
    if granted.overtakes >= 64 {
        return; // a promoted claim goes before all priorities
    }
    for waiter in run.model.claims.iter().filter(|other| other.waits()) {
        if waiter.priority != granted.priority || waiter.arrival > granted.arrival {
            continue;
        }
        for request in &granted.locks {
            let is_compatible = match (waiter.mode(&request.name), request.mode) {
                (None, _) | (Some(Mode::Shared), Mode::Shared) => true,
                (Some(Mode::Semaphore { permits, .. }), Mode::Semaphore { .. }) => {
                    let limit = run.model.limit(&request.name).unwrap_or(0);
                    held_permits(run, &request.name) + u64::from(permits.min(limit))
                        <= u64::from(limit)
                }
                (Some(_), _) => false,
            };
            assert!(
                is_compatible,
                "{granted:?} was granted before {waiter:?}, which came first"
            );
        }
    }
}

/// A grant never exceeds the limit of a semaphore. One exception: a claim that was accepted under a greater limit may
/// hold alone.
fn check_permits(run: &Run, granted: &Claim) {
    for request in &granted.locks {
        if let Mode::Semaphore { permits, .. } = request.mode {
            let limit = run.model.limit(&request.name).unwrap_or(0);
            let (held, limit_in_force) = (
                held_permits(run, &request.name),
                u64::from(limit.max(permits)),
            );
            assert!(
                held <= limit_in_force,
                "{held} of {limit_in_force} permits of {} are in use",
                request.name
            );
        }
    }
}

fn held_permits(run: &Run, name: &LockName) -> u64 {
    let holders = run.model.claims.iter().filter(|claim| !claim.waits());
    let permits = holders.filter_map(|claim| match claim.mode(name) {
        Some(Mode::Semaphore { permits, .. }) => Some(u64::from(permits)),
        Some(Mode::Exclusive | Mode::Shared) | None => None,
    });
    permits.sum()
}
