//! Invariants of the lock order, and of the indexes of deadlocks and contended locks.
//!
//! This file shares no code with `deadlock/lock_order.rs`, which it checks.

use std::collections::{BTreeMap, BTreeSet};

use crate::claim::EndCause;
use crate::id::LockName;
use crate::invariants::lookup::ensure;
use crate::state::lock_table::{HistoryEvent, Table};
use crate::version::Feature;

const EDGES_MAX: usize = 4_096;

/// Each edge connects two different classes, and has a count and a sample that fits them.
pub(crate) fn lock_order_is_valid(table: &Table) -> Result<(), String> {
    ensure(table.lock_order.len() <= EDGES_MAX, || {
        format!("{} edges between classes are kept", table.lock_order.len())
    })?;
    for ((before, after), edge) in &table.lock_order {
        let sample = &edge.sample;
        let right = before != after
            && edge.count > 0
            && sample.revision.max(edge.last_seen) <= table.counters.revision
            && is_in_class(table, &sample.held, before.as_str())
            && is_in_class(table, &sample.taken, after.as_str());
        ensure(right, || {
            format!("the edge from {before} to {after} is invalid: {edge:?}")
        })?;
    }
    Ok(())
}

/// Each reported inversion is a cycle of edges, unless some were evicted. The edges without a reported inversion form no cycle.
pub(crate) fn inversions_match_cycles(table: &Table) -> Result<(), String> {
    let may_have_evicted = table.has(Feature::RecentOrders) && table.lock_order.len() == EDGES_MAX;
    for (key, edge) in table
        .lock_order
        .iter()
        .filter(|(_, it)| !it.closed_cycle.is_empty())
    {
        let (first, rest) = (
            edge.closed_cycle.iter(),
            edge.closed_cycle.iter().cycle().skip(1),
        );
        let mut steps = first.zip(rest);
        let begins = edge.closed_cycle.len() > 1
            && (&edge.closed_cycle[0], &edge.closed_cycle[1]) == (&key.0, &key.1);
        let broken = steps.find(|(before, after)| {
            let edge_key = ((*before).clone(), (*after).clone());
            !table.lock_order.contains_key(&edge_key)
        });
        ensure(begins && (broken.is_none() || may_have_evicted), || {
            format!("{key:?} does not close the cycle {:?}", edge.closed_cycle)
        })?;
    }
    let mut left: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for ((before, after), _) in table
        .lock_order
        .iter()
        .filter(|(_, it)| it.closed_cycle.is_empty())
    {
        left.entry(before.as_str())
            .or_default()
            .insert(after.as_str());
    }
    loop {
        // An edge to a class without further edges is on no cycle.
        let ends = |after: &&str| !left.contains_key(after);
        let done: Vec<&str> = left
            .iter()
            .filter(|(_, afters)| afters.iter().all(ends))
            .map(|(before, _)| *before)
            .collect();
        if done.is_empty() {
            break;
        }
        for before in done {
            left.remove(before);
        }
    }
    ensure(left.is_empty(), || {
        format!("unreported inversions: {left:?}")
    })
}

/// The index of deadlocks has exactly the records of victims, and each record has its cycle.
pub(crate) fn deadlocks_are_indexed(table: &Table) -> Result<(), String> {
    let mut expected = BTreeSet::new();
    for (revision, record) in &table.history {
        let cycle = match &record.event {
            HistoryEvent::Deadlocked { cycle } => cycle,
            HistoryEvent::LeftQueue { cause, cycle } if *cause == EndCause::Deadlock => cycle,
            HistoryEvent::LeftQueue { cycle, .. } => {
                ensure(cycle.is_empty(), || {
                    format!("a cycle without a deadlock: {record:?}")
                })?;
                continue;
            }
            HistoryEvent::Queued
            | HistoryEvent::Granted { .. }
            | HistoryEvent::Ended { .. }
            | HistoryEvent::BreakRequested { .. } => continue,
        };
        ensure(!cycle.is_empty(), || {
            format!("a deadlock without a cycle: {record:?}")
        })?;
        expected.insert(*revision);
    }
    ensure(table.deadlock_records == expected, || {
        format!(
            "the index of deadlocks is {:?}, expected {expected:?}",
            table.deadlock_records
        )
    })
}

/// The index of contended locks has exactly the locks with waiters.
pub(crate) fn contended_locks_are_indexed(table: &Table) -> Result<(), String> {
    let locks = table.locks.iter();
    let queued = locks.filter(|(_, lock)| !lock.queue.is_empty());
    let expected: BTreeSet<LockName> = queued.map(|(name, _)| name.clone()).collect();
    ensure(table.contended_locks == expected, || {
        format!(
            "the index of contended locks is {:?}, expected {expected:?}",
            table.contended_locks
        )
    })
}

/// Whether the lock's name starts with this class. Only a policy's prefix can end within a part, and that policy may be gone.
fn is_in_class(table: &Table, lock: &LockName, class: &str) -> bool {
    let bare = lock.as_str().trim_start_matches('/');
    if bare.is_empty() {
        return lock.as_str() == class;
    }
    let rest = bare.strip_prefix(class);
    !class.is_empty()
        && rest.is_some_and(|rest| {
            rest.is_empty() || rest.starts_with(['/', ':']) || table.has(Feature::PolicyClasses)
        })
}
