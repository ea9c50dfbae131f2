//! Every invariant of the lock table as a named function. Tests call [`check`] after every command.
//!
//! The functions share no code with the rules that they check, so that one mistake cannot hide in both.

use std::collections::{BTreeMap, BTreeSet};

use super::lock_order::{
    contended_locks_are_indexed, deadlocks_are_indexed, inversions_match_cycles,
    lock_order_is_valid,
};
use super::placement::{closing_slots_are_reviewed, locks_of_other_clusters_are_unused};
use super::usage::{claim_counts_agree_with_claims, usage_agrees_with_objects};
use super::waits::{EarlierClaims, no_deadlock_remains, no_waiter_could_be_granted};
use crate::apply::session::REPLIES_MAX;
use crate::claim::Mode;
use crate::collections::delegated_names::DelegatedNames;
use crate::collections::holders::{Holder, Holders, RecallState};
use crate::collections::lock_queue::Link;
use crate::collections::lock_queue::QueuePosition;
use crate::collections::lock_queue::{LockQueue, QueuedClaim};
use crate::collections::occupancy::SemaphoreLimits;
use crate::collections::shares::EvictionOrder;
use crate::durable::lease::LeaseState;
use crate::id::{ClaimRef, LockName, PRIORITY_MAX, Seq, Token};
use crate::invariants::lookup::{ensure, mode};
use crate::state::delegation_state::{DelegationState, WaitReason};
use crate::state::history::{HISTORY_DEFAULT, HISTORY_MAX};
use crate::state::lock_table::{ClaimStage, Lock, OwnerClaim, Table};
use crate::views::verify_token::FREE_LOCKS_MAX;

/// After this many overtakes, a waiter goes before all waiters that are not promoted.
const OVERTAKES_BEFORE_PROMOTION: u32 = 64;

/// Returns a description of the violation.
pub type Invariant = fn(&Table) -> Result<(), String>;

/// All invariants by name. The first ones check that the maps agree. The later ones rely on that.
pub const INVARIANTS: &[(&str, Invariant)] = &[
    ("claims_are_well_formed", claims_are_well_formed),
    ("locks_agree_with_claims", locks_agree_with_claims),
    ("totals_agree_with_claims", totals_agree_with_claims),
    ("free_locks_are_indexed", free_locks_are_indexed),
    ("session_keys_are_indexed", session_keys_are_indexed),
    ("leases_agree_with_claims", leases_agree_with_claims),
    (
        "no_dead_session_holds_or_waits",
        no_dead_session_holds_or_waits,
    ),
    ("replies_are_kept_until_acked", replies_are_kept_until_acked),
    ("counters_bound_all_numbers", counters_bound_all_numbers),
    ("history_is_bounded", history_is_bounded),
    ("deadlocks_are_indexed", deadlocks_are_indexed),
    ("contended_locks_are_indexed", contended_locks_are_indexed),
    ("lock_order_is_valid", lock_order_is_valid),
    ("inversions_match_cycles", inversions_match_cycles),
    ("promotion_follows_overtakes", promotion_follows_overtakes),
    ("holders_are_compatible", holders_are_compatible),
    ("tokens_increase_with_grants", tokens_increase_with_grants),
    (
        "locks_of_other_clusters_are_unused",
        locks_of_other_clusters_are_unused,
    ),
    ("closing_slots_are_reviewed", closing_slots_are_reviewed),
    ("no_waiter_could_be_granted", no_waiter_could_be_granted),
    ("no_deadlock_remains", no_deadlock_remains),
    ("usage_agrees_with_objects", usage_agrees_with_objects),
    (
        "claim_counts_agree_with_claims",
        claim_counts_agree_with_claims,
    ),
];

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the table breaks the invariant {invariant}: {detail}")]
pub struct Violation {
    /// The name in [`INVARIANTS`].
    pub invariant: &'static str,
    pub detail: String,
}

/// Checks every invariant. The time is nearly linear in the size of the table, for each round of the deadlock
/// reduction.
///
/// # Errors
///
/// Returns the first violation, in the order of [`INVARIANTS`].
pub fn check(table: &Table) -> Result<(), Violation> {
    for &(name, is_holding) in INVARIANTS {
        is_holding(table).map_err(|detail| Violation {
            invariant: name,
            detail,
        })?;
    }
    Ok(())
}

/// A claim has at least one lock, no lock twice, permits within its limit, and a token for each lock that it holds.
fn claims_are_well_formed(table: &Table) -> Result<(), String> {
    for (name, claim) in &table.claims {
        let distinct: BTreeSet<&LockName> =
            claim.locks.iter().map(|request| &request.name).collect();
        ensure(
            !claim.locks.is_empty() && distinct.len() == claim.locks.len(),
            || format!("{name:?} has no lock, or one twice: {:?}", claim.locks),
        )?;
        for request in claim.locks.iter() {
            if let Mode::Semaphore { permits, limit } = request.mode {
                ensure((1..=limit).contains(&permits), || {
                    format!("{name:?} requests {permits} permits of {limit}")
                })?;
            }
        }
        ensure(claim.info.priority <= PRIORITY_MAX, || {
            format!("{name:?} has priority {}", claim.info.priority)
        })?;
        if let ClaimStage::Holding { tokens, .. } = &claim.stage {
            ensure(tokens.len() == claim.locks.len(), || {
                format!("{name:?} holds {} locks with {tokens:?}", claim.locks.len())
            })?;
        }
    }
    Ok(())
}

/// The holders and the queue of a lock are exactly the claims that hold it and wait for it.
fn locks_agree_with_claims(table: &Table) -> Result<(), String> {
    let mut holders: BTreeMap<&LockName, BTreeSet<ClaimRef>> = BTreeMap::new();
    let mut queues: BTreeMap<&LockName, BTreeMap<QueuePosition, ClaimRef>> = BTreeMap::new();
    let in_queue = |waiter: &QueuedClaim| (waiter.position, waiter.claim);
    let mut arrivals = BTreeSet::new();
    for (&name, claim) in &table.claims {
        if let ClaimStage::Waiting { position, .. } = &claim.stage {
            ensure(arrivals.insert(position.arrival), || {
                format!(
                    "{name:?} shares its arrival {} with another",
                    position.arrival
                )
            })?;
        }
        for request in claim.locks.iter() {
            match &claim.stage {
                ClaimStage::Waiting { position, .. } => {
                    queues
                        .entry(&request.name)
                        .or_default()
                        .insert(*position, name);
                }
                ClaimStage::Holding { .. } => {
                    holders.entry(&request.name).or_default().insert(name);
                }
            }
        }
    }
    for (name, lock) in table.locks.iter() {
        let expected = holders.remove(name).unwrap_or_default();
        ensure(lock.holders.claims().eq(&expected), || {
            format!(
                "{name} has the holders {:?}, expected {expected:?}",
                lock.holders
            )
        })?;
        let expected = queues.remove(name).unwrap_or_default();
        ensure(lock.queue.iter().map(in_queue).eq(expected.clone()), || {
            format!(
                "{name} has the queue {:?}, expected {expected:?}",
                lock.queue
            )
        })?;
    }
    ensure(holders.is_empty() && queues.is_empty(), || {
        format!("claims hold {holders:?} and wait for {queues:?}, which do not exist")
    })
}

/// The totals of each lock and the list of each owner's claims agree with the claims.
fn totals_agree_with_claims(table: &Table) -> Result<(), String> {
    let mut claims_by_owner = BTreeSet::new();
    let mut expected: BTreeMap<&LockName, (Holders, LockQueue, SemaphoreLimits)> = BTreeMap::new();
    let mut waiting_claims = BTreeSet::new();
    // For each owner, the number of claims that wait and that hold.
    let mut counts: BTreeMap<_, [usize; 2]> = BTreeMap::new();
    for (name, claim) in &table.claims {
        let of_owner = counts
            .entry((name.session, claim.info.owner.clone()))
            .or_default();
        of_owner[usize::from(claim.position().is_none())] += 1;
    }
    for (&name, claim) in &table.claims {
        let is_holding = matches!(claim.stage, ClaimStage::Holding { .. });
        let delegation_state = table.delegation_states.get(&name);
        let is_try = matches!(
            delegation_state,
            Some(DelegationState::Requested { wait_reason, .. }) if *wait_reason != WaitReason::Lock
        );
        if !is_holding {
            waiting_claims.insert(name);
        }
        claims_by_owner.insert(OwnerClaim {
            owner: (name.session, claim.info.owner.clone()),
            is_holding,
            seq: name.seq,
        });
        for (at, request) in claim.locks.iter().enumerate() {
            let (holders, queue, limits) = expected.entry(&request.name).or_default();
            let mode = request.mode;
            limits.add(mode);
            match &claim.stage {
                ClaimStage::Waiting { position, .. } => {
                    queue.insert(QueuedClaim {
                        position: *position,
                        claim: name,
                        mode,
                        is_try,
                        link: match (
                            claim.locks.len(),
                            counts[&(name.session, claim.info.owner.clone())],
                        ) {
                            (1, [1, 0]) => Link::None,
                            (1, [1, _]) => Link::Holds,
                            _ => Link::Waits,
                        },
                    });
                }
                ClaimStage::Holding { tokens, .. } => {
                    let delegation =
                        delegation_state.map_or(RecallState::NotDelegated, RecallState::of);
                    holders.insert(Holder {
                        claim: name,
                        token: tokens[at],
                        mode,
                        recall_state: delegation,
                    });
                }
            }
        }
    }
    for (name, lock) in table.locks.iter() {
        let (holders, queue, limits) = expected.remove(name).unwrap_or_default();
        let agree = lock.holders == holders && lock.queue == queue && lock.limits == limits;
        ensure(agree, || {
            format!("{name} is {lock:?}, expected {holders:?}, {queue:?} and {limits:?}")
        })?;
    }
    let mut delegated = DelegatedNames::default();
    for (_, claim) in table
        .claims
        .iter()
        .filter(|(it, _)| table.is_delegated(**it))
    {
        delegated.add(&claim.locks);
    }
    let expected_counts = (waiting_claims, delegated);
    ensure(
        (&table.waiting_claims, &table.delegated_names) == (&expected_counts.0, &expected_counts.1),
        || {
            format!(
                "expected the waiting claims and the delegations {expected_counts:?}, found {:?}",
                table.waiting_claims
            )
        },
    )?;
    ensure(table.claims_by_owner == claims_by_owner, || {
        format!(
            "the index of owners is {:?}, expected {claims_by_owner:?}",
            table.claims_by_owner
        )
    })?;
    counts.retain(|_, [waiting, holding]| *waiting > 0 && *waiting + *holding > 1);
    ensure(table.nested_owners.iter().eq(counts.keys()), || {
        format!(
            "the nested owners are {:?}, expected {counts:?}",
            table.nested_owners
        )
    })
}

/// The index of free locks has exactly the locks without holders, waiters and lock-delay. Each has a newest token, and
/// their number is limited.
fn free_locks_are_indexed(table: &Table) -> Result<(), String> {
    let idle =
        |lock: &Lock| lock.holders.is_empty() && lock.queue.is_empty() && lock.delay.is_none();
    let locks = table.locks.iter().filter(|(_, lock)| idle(lock));
    let mut expected = EvictionOrder::default();
    for (name, lock) in locks {
        expected.insert(&lock.team, (lock.revision, name.clone()), 1);
    }
    ensure(table.free_locks == expected, || {
        format!(
            "the index of free locks is {:?}, expected {expected:?}",
            table.free_locks
        )
    })?;
    let used = table.locks.retired().find(|(_, lock)| !idle(lock));
    ensure(used.is_none(), || {
        format!("{used:?} is in use, but in the ring of free locks")
    })?;
    ensure(table.free_locks.len() <= FREE_LOCKS_MAX, || {
        format!("{} free locks are kept", table.free_locks.len())
    })?;
    let useless = |name: &&LockName| {
        let lock = table.locks.get(name);
        lock.is_none_or(|lock| lock.newest_tokens.any.is_none())
    };
    let free = table.free_locks.teams().flat_map(|(_, locks)| locks);
    let useless = free.map(|(_, name)| name).find(useless);
    ensure(useless.is_none(), || {
        format!("{useless:?} is kept without a newest token")
    })
}

/// Every live session is found by its key, and no other key exists. The other sessions are in the index of ended ones.
fn session_keys_are_indexed(table: &Table) -> Result<(), String> {
    let live = || {
        let all = table.sessions.iter();
        all.filter(|(_, session)| session.end_cause.is_none())
    };
    for (id, session) in live() {
        ensure(table.sessions_by_key.get(&session.key) == Some(id), || {
            format!("session {id} is not found by its key {:?}", session.key)
        })?;
    }
    let ended = table.sessions.iter();
    let ended = ended.filter_map(|(id, session)| session.end_cause.map(|_| id));
    ensure(table.ended_sessions.iter().eq(ended), || {
        format!("the ended sessions are {:?}", table.ended_sessions)
    })?;
    let sessions = live().count();
    ensure(table.sessions_by_key.len() == sessions, || {
        format!(
            "{} keys for {sessions} sessions",
            table.sessions_by_key.len()
        )
    })
}

/// Each durable claim has a lease, and no other claim has one. Their ids are distinct, except for claims that have ended for
/// their app.
fn leases_agree_with_claims(table: &Table) -> Result<(), String> {
    let leased: BTreeSet<ClaimRef> = table.leases.iter().map(|(claim, _)| claim).collect();
    let durable = table.claims.keys().filter(|claim| claim.is_durable());
    ensure(durable.copied().eq(leased.iter().copied()), || {
        format!("the durable claims do not agree with the leases {leased:?}")
    })?;
    for (claim, lease) in table.leases.iter() {
        let found = table.leases.claim_of(&lease.id) == Some(claim);
        let has_ended = matches!(lease.state, LeaseState::MinHold(_));
        ensure(found != has_ended, || {
            format!("{claim:?} is not found by its id: {lease:?}")
        })?;
    }
    Ok(())
}

/// Every claim belongs to an existing session and was requested by one of its operations. A durable claim needs its session
/// only until the grant is confirmed.
fn no_dead_session_holds_or_waits(table: &Table) -> Result<(), String> {
    // The sidecar of a resting session may have died long ago.
    for (id, session) in table.sessions() {
        ensure(!session.is_resting || table.may_rest(id), || {
            format!("session {id} rests, but has claims")
        })?;
    }
    for name in table.claims.keys() {
        if let Some(lease) = table.leases.get(*name) {
            let is_confirmed = lease.grant_stage().is_confirmed();
            ensure(
                is_confirmed || table.sessions.contains_key(&name.session),
                || format!("{name:?} is not confirmed and has no session"),
            )?;
            continue;
        }
        let session = table.sessions.get(&name.session);
        ensure(
            session.is_some_and(|session| (Seq(1)..=session.last_seq).contains(&name.seq)),
            || format!("{name:?} has no session, or was not requested by it: {session:?}"),
        )?;
    }
    Ok(())
}

/// The kept replies are exactly those of the operations that were applied and not acknowledged, up to a bound.
fn replies_are_kept_until_acked(table: &Table) -> Result<(), String> {
    let mut kept = table.replies.keys().copied();
    for (&id, session) in &table.sessions {
        ensure(session.acked_seq <= session.last_seq, || {
            format!(
                "session {id} acknowledged {} of {}",
                session.acked_seq, session.last_seq
            )
        })?;
        ensure(
            session.last_seq.0 - session.acked_seq.0 <= REPLIES_MAX,
            || {
                format!(
                    "session {id} has replies from {} to {}",
                    session.acked_seq, session.last_seq
                )
            },
        )?;
        for seq in session.acked_seq.0 + 1..=session.last_seq.0 {
            let found = kept.next();
            ensure(found == Some((id, Seq(seq))), || {
                format!("the reply {seq} of session {id} should be kept, not {found:?}")
            })?;
        }
    }
    let rest = kept.next();
    ensure(rest.is_none(), || {
        format!("the reply {rest:?} has no session")
    })
}

/// No number in the table is greater than the counter that it comes from.
fn counters_bound_all_numbers(table: &Table) -> Result<(), String> {
    let counters = table.counters;
    let bound = |detail: &str, number: u64, counter: u64| {
        ensure(number <= counter, || {
            format!("{detail} {number} is ahead of {counter}")
        })
    };
    for claim in table.claims.values() {
        let last_reserved = claim.extras.reserved_arrivals.end.saturating_sub(1);
        bound("reserved arrival", last_reserved, counters.last_arrival)?;
        match &claim.stage {
            ClaimStage::Waiting { position, .. } => {
                bound("arrival", position.arrival, counters.last_arrival)?
            }
            ClaimStage::Holding {
                tokens, granted_at, ..
            } => {
                bound("granted", granted_at.0, counters.revision.0)?;
                for token in tokens.iter() {
                    bound("token", token.get(), counters.last_token)?;
                }
            }
        }
    }
    for (_, lock) in table.locks.iter() {
        bound("lock revision", lock.revision.0, counters.revision.0)?;
        bound(
            "delay",
            lock.delay.map_or(0, |delay| delay.number.0),
            counters.last_delay.0,
        )?;
        bound(
            "newest token",
            lock.newest_tokens.any.map_or(0, Token::get),
            counters.last_token,
        )?;
    }
    let last = table.history.keys().next_back();
    bound(
        "history",
        last.map_or(0, |revision| revision.0),
        counters.revision.0,
    )
}

fn history_is_bounded(table: &Table) -> Result<(), String> {
    let records = table.history.len();
    // A reduced limit takes effect in steps.
    let max = match table.counters.history_limit {
        0 => HISTORY_DEFAULT,
        _ => HISTORY_MAX,
    };
    ensure(records <= max as usize, || {
        format!("{records} records are kept")
    })
}

/// The rank of a waiter follows from its priority. After 64 overtakes it is 0.
fn promotion_follows_overtakes(table: &Table) -> Result<(), String> {
    for (name, claim) in &table.claims {
        if let ClaimStage::Waiting {
            position,
            overtakes,
            accepts_turn: _,
        } = &claim.stage
        {
            let promoted = *overtakes >= OVERTAKES_BEFORE_PROMOTION;
            let rank = if promoted {
                0
            } else {
                PRIORITY_MAX + 1 - claim.info.priority
            };
            ensure(position.rank == rank, || {
                format!(
                    "{name:?} has {overtakes} overtakes and rank {}, expected {rank}",
                    position.rank
                )
            })?;
        }
    }
    Ok(())
}

/// A lock has one exclusive holder, or shared holders, or semaphore holders, never a mixture.
fn holders_are_compatible(table: &Table) -> Result<(), String> {
    for (name, lock) in table.locks.iter() {
        let mut seen = EarlierClaims::default();
        for holder in lock.holders.claims() {
            seen.add(mode(table, *holder, name)?);
        }
        let families = [seen.exclusive, seen.shared, seen.semaphore];
        let mixed = families.iter().filter(|count| **count > 0).count() > 1;
        ensure(!mixed && seen.exclusive <= 1, || {
            format!("{name} is held by incompatible claims: {:?}", lock.holders)
        })?;
    }
    Ok(())
}

/// No two holders have the same token. The token of a holder is greater than that of every earlier exclusive holder,
/// and an exclusive holder has the newest token of its lock.
fn tokens_increase_with_grants(table: &Table) -> Result<(), String> {
    let mut seen = BTreeSet::new();
    for (name, claim) in &table.claims {
        let ClaimStage::Holding { tokens, .. } = &claim.stage else {
            continue;
        };
        for (request, token) in claim.locks.iter().zip(tokens.iter()) {
            // While a delegation is returned in parts, its first claim may already be retained, with the same token.
            let distinct = table.is_delegated(*name) || seen.insert(*token);
            ensure(distinct, || format!("token {token} is held twice"))?;
            let newest = lock(table, &request.name)?.newest_tokens;
            let right = match request.mode {
                Mode::Exclusive => newest.exclusive == Some(*token) && newest.any == Some(*token),
                Mode::Shared | Mode::Semaphore { .. } => {
                    // A delegation that is returned in parts was exclusive before, and keeps the token of its grant.
                    let after = newest.exclusive < Some(*token) || table.is_delegated(*name);
                    after && newest.any >= Some(*token)
                }
            };
            ensure(right, || {
                format!("{name:?} holds {request:?} with token {token}, the newest are {newest:?}")
            })?;
        }
    }
    for (name, lock) in table.locks.iter() {
        ensure(
            lock.newest_tokens.exclusive <= lock.newest_tokens.any,
            || {
                format!(
                    "{name} has a newest exclusive token above its newest: {:?}",
                    lock.newest_tokens
                )
            },
        )?;
    }
    Ok(())
}

fn lock<'a>(table: &'a Table, name: &LockName) -> Result<&'a Lock, String> {
    let lock = table.locks.get(name);
    lock.ok_or_else(|| format!("the lock {name} does not exist"))
}
