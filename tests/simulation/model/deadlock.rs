//! Finds deadlocks by brute force, exactly as the protocol rules define them.

use std::collections::BTreeSet;

use sidelock_table::claim::{Mode, WaitEdge};
use sidelock_table::id::{ClaimRef, LockName, OwnerId, SessionId};

use super::reference_model::{Claim, ReferenceModel};

pub type Owner = (SessionId, OwnerId);

fn owner_of(claim: &Claim) -> Owner {
    (claim.name.session, claim.owner.clone())
}

/// Removes every owner whose waits would all fit if the removed owners had released their locks, again and again. The
/// remaining owners are deadlocked. A lock-delay and a minimum hold end by themselves, so they do not count.
pub fn remaining(model: &ReferenceModel) -> BTreeSet<Owner> {
    let mut remaining: BTreeSet<Owner> = model.claims.iter().map(owner_of).collect();
    loop {
        let could_finish = |owner: &Owner| {
            let mut waits = model
                .claims
                .iter()
                .filter(|claim| owner_of(claim) == *owner && claim.waits());
            waits.all(|claim| {
                claim
                    .locks
                    .iter()
                    .all(|request| fits(model, claim, &request.name, &remaining))
            })
        };
        let Some(free) = remaining.iter().find(|owner| could_finish(owner)).cloned() else {
            return remaining;
        };
        remaining.remove(&free);
    }
}

/// The remaining owners that wait for themselves through others.
pub fn on_cycles(model: &ReferenceModel) -> BTreeSet<Owner> {
    if !model.claims.iter().any(Claim::waits) {
        return BTreeSet::new();
    }
    let remaining = remaining(model);
    let blockers = |owner: &Owner| -> BTreeSet<Owner> {
        let waits = model
            .claims
            .iter()
            .filter(|claim| owner_of(claim) == *owner && claim.waits());
        waits
            .flat_map(|claim| {
                claim
                    .locks
                    .iter()
                    .map(move |request| (claim, &request.name))
            })
            .filter(|(claim, lock)| !fits(model, claim, lock, &remaining))
            .flat_map(|(claim, lock)| {
                model
                    .ahead(claim, lock)
                    .map(move |other| (claim, lock, other))
            })
            .filter(|(claim, lock, other)| keeps_out(other, claim, lock))
            .map(|(_, _, other)| owner_of(other))
            .filter(|other| remaining.contains(other))
            .collect()
    };
    let is_on_cycle = |owner: &Owner| {
        let mut reached = BTreeSet::new();
        let mut todo = vec![owner.clone()];
        while let Some(next) = todo.pop() {
            todo.extend(
                blockers(&next)
                    .into_iter()
                    .filter(|other| reached.insert(other.clone())),
            );
        }
        reached.contains(owner)
    };
    remaining
        .iter()
        .filter(|owner| is_on_cycle(owner))
        .cloned()
        .collect()
}

/// Panics unless `victim` is the youngest waiting claim of a real deadlock, and every edge of `cycle` is correct.
pub fn check_victim(model: &ReferenceModel, victim: ClaimRef, cycle: &[WaitEdge]) {
    let remaining = remaining(model);
    let live = |name| {
        model
            .claim(name)
            .expect("a cycle contains only live claims")
    };
    assert!(
        !cycle.is_empty(),
        "a deadlock without a cycle, of {victim:?}"
    );
    let mut waiting = Vec::new();
    for (edge, next) in cycle.iter().zip(cycle.iter().cycle().skip(1)) {
        let (waiter, blocker) = (live(edge.waiter.claim), live(edge.blocker.claim));
        assert_eq!(edge.waiter, super::outcome::claim_summary(waiter));
        assert_eq!(edge.blocker, super::outcome::claim_summary(blocker));
        assert_eq!(
            owner_of(blocker),
            owner_of(live(next.waiter.claim)),
            "an edge does not lead to the next one: {cycle:?}"
        );
        assert!(
            remaining.contains(&owner_of(waiter)),
            "{waiter:?} could finish, in {cycle:?}"
        );
        assert!(
            waiter.waits() && !fits(model, waiter, &edge.lock, &remaining),
            "the waiter of {edge:?} is not blocked"
        );
        assert_eq!(
            edge.blocker_holds,
            !blocker.waits(),
            "{edge:?} has the wrong kind of blocker"
        );
        let ahead = model
            .ahead(waiter, &edge.lock)
            .any(|other| other.name == blocker.name);
        assert!(
            ahead && keeps_out(blocker, waiter, &edge.lock),
            "the blocker of {edge:?} does not block the waiter"
        );
        waiting.push(waiter);
        waiting.extend(Some(blocker).filter(|blocker| blocker.waits()));
    }
    let youngest = waiting
        .iter()
        .max_by_key(|claim| claim.arrival)
        .map(|claim| claim.name);
    assert_eq!(
        Some(victim),
        youngest,
        "the victim is not the youngest of {cycle:?}"
    );
}

/// Whether a wait would fit if only the remaining owners had claims.
fn fits(
    model: &ReferenceModel,
    claim: &Claim,
    lock: &LockName,
    remaining: &BTreeSet<Owner>,
) -> bool {
    let ahead = model
        .ahead(claim, lock)
        .filter(|other| remaining.contains(&owner_of(other)) && !other.is_min_hold());
    model.fits(claim, lock, ahead)
}

/// Whether `other` is incompatible with `claim` on this lock.
fn keeps_out(other: &Claim, claim: &Claim, lock: &LockName) -> bool {
    let both = (other.mode(lock), claim.mode(lock));
    !other.is_min_hold() && both.0.is_some() && both != (Some(Mode::Shared), Some(Mode::Shared))
}
