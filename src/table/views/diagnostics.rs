//! Answers diagnostic queries: why a lock is in its state, who waits for whom, deadlocks, lock order and sessions.
//!
//! Every query reads a limited number of objects.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::locks::{HistoryView, HolderView, SCAN_MAX, WaiterView};
use super::name_filter::NameFilter;
use crate::claim::{ClaimSummary, Mode, WaitEdge};
use crate::collections::lock_queue::QueuePosition;
use crate::id::{ClaimId, ClaimRef, LockName, Revision, SessionId};
use crate::lock_class::{LockClass, LockOrderEdge};
use crate::state::delegation_state::WaitReason;
use crate::state::lock_table::CLAIM_IS_LIVE;
use crate::state::lock_table::{ClaimStage, Lock, Table};

/// How many deadlocks one reply lists.
pub const DEADLOCKS_SHOWN_MAX: usize = 100;
/// How many edges of the wait-for graph one reply lists. People cannot look at more.
pub const WAIT_EDGES_MAX: usize = 1_000;
/// How many sessions one reply lists.
pub const SESSIONS_SHOWN_MAX: usize = 1_000;
/// How many claims are counted for a list of sessions. A pod may have a hundred thousand, and the node applies no
/// command while it counts them.
pub const CLAIMS_COUNTED_MAX: usize = 20_000;
/// How many waiters are read for the wait-for graph. Waiters that only wait for other locks add no edges, and there
/// may be millions of them.
const WAITERS_READ_MAX: usize = 50_000;
/// How many blocking claims are listed for one waiter.
pub const BLOCKERS_SHOWN_MAX: usize = 10;
/// How many history records the explanation of a lock has.
pub const RECORDS_SHOWN_MAX: usize = 5;

/// A deadlock that was resolved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeadlockView {
    /// The revision of its history record.
    pub revision: Revision,
    pub victim: ClaimId,
    /// The first edges of the cycle.
    pub edges: Arc<[WaitEdge]>,
    /// When it was resolved, in milliseconds since 1970. `None` if the record has no time.
    pub unix_ms: Option<u64>,
    /// For how many earlier deadlocks with the same cycle this one stands.
    pub repeats: u32,
}

impl DeadlockView {
    /// This deadlock and its repeats.
    pub fn count(&self) -> u32 {
        self.repeats.saturating_add(1)
    }

    /// Whether some edges of the cycle are missing.
    pub fn is_truncated(&self) -> bool {
        !is_complete_cycle(&self.edges)
    }
}

/// The deadlocks that one read has found, newest first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeadlockPage {
    pub deadlocks: Vec<DeadlockView>,
    /// Set if the read has stopped early, among deadlocks that the reader may not see.
    pub rest: Option<DeadlockRange>,
}

/// The newest `count` visible deadlocks up to a revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeadlockRange {
    up_to: Revision,
    count: usize,
}

impl DeadlockRange {
    pub fn newest(count: usize) -> Self {
        let up_to = Revision(u64::MAX);
        Self { up_to, count }
    }
}

/// Whether each edge leads to the next one, and the last to the first. Edges are missing from a very long cycle, and
/// if they name locks that the reader has no right to.
pub fn is_complete_cycle(cycle: &[WaitEdge]) -> bool {
    let owner = |owner: &ClaimSummary| (owner.claim.session, owner.info.owner.clone());
    let next = cycle.iter().cycle().skip(1);
    let is_connected =
        |(edge, next): (&WaitEdge, &WaitEdge)| owner(&edge.blocker) == owner(&next.waiter);
    !cycle.is_empty() && cycle.iter().zip(next).all(is_connected)
}

/// A policy says that the locks of one prefix are taken before those of another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeclaredOrder {
    pub before: Arc<str>,
    /// The prefix of the policy.
    pub after: Arc<str>,
    pub is_enforced: bool,
}

/// The observed orders of lock classes, and the orders that policies declare.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LockOrderView {
    /// Sorted by the class that was held, then by the class that was taken.
    pub edges: Vec<(LockClass, LockClass, LockOrderEdge)>,
    /// How many orders were observed but not recorded, because there were too many edges. 0 if the reader sees no
    /// team that can have missed one.
    pub missed_edges: u64,
    /// Sorted by `after`.
    pub declared: Vec<DeclaredOrder>,
    /// The policies that edges violate.
    pub violated_policies: BTreeMap<(LockClass, LockClass), Arc<str>>,
}

/// The wait-for graph. A waiter has edges only to the claims directly ahead of it. Further edges follow from those.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct WaitGraphView {
    /// Sorted by lock, then by position in the queue.
    pub edges: Vec<WaitEdge>,
    /// Whether edges are missing.
    pub truncated: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SessionsView {
    /// Sorted by id, so the oldest session is first.
    pub sessions: Vec<SessionSummary>,
    /// Whether sessions are missing, or some claims were not counted.
    pub truncated: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionSummary {
    pub session: SessionId,
    /// The identity of the sidecar: a host or pod name.
    pub identity: Arc<str>,
    /// How long the session stays valid without renewal, in milliseconds.
    pub ttl_ms: u32,
    /// Claims that hold or wait, including delegations.
    pub claims: u32,
    /// Claims that wait.
    pub waiting: u32,
    /// Claims that are delegations.
    pub delegations: u32,
    /// The table does not know it; the query adds it.
    pub sidecar_version: Option<Arc<str>>,
}

/// Why a lock is in its present state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockExplanation {
    pub name: LockName,
    /// The first holders.
    pub holders: Vec<HolderDetails>,
    /// The number of all holders.
    pub holder_count: u32,
    /// The first 100 waiters, in order.
    pub queue: Vec<WaiterDetails>,
    /// The number of all waiters.
    pub waiter_count: u32,
    /// The whole lock-delay in milliseconds, if the lock is closed because its holder died.
    pub lock_delay_ms: Option<u32>,
    /// See [`Table::wait_chain`].
    pub chain: Vec<WaitEdge>,
    /// Whether `chain` goes on at a lock to which the reader has no right.
    pub has_hidden_chain: bool,
    /// The last history records, newest first.
    pub history: Vec<HistoryView>,
    /// Records of the lock up to this revision may have been dropped.
    pub dropped_up_to: Revision,
    /// Set if no record was found, but those before this revision were not searched. Never leaves the node.
    pub unsearched_before: Option<Revision>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HolderDetails {
    pub holder: HolderView,
    /// A lower bound. For a delegation, the time since the sidecar got it.
    pub held_for: Duration,
    /// Whether the holder is a delegation. Its sidecar may or may not use it.
    pub is_delegated: bool,
    /// The local claim that uses the delegation, if the sidecar has reported one.
    pub local_holder: Option<ClaimSummary>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WaiterDetails {
    pub waiter: WaiterView,
    /// The claims that block the waiter on this lock: holders first, then earlier waiters; at most
    /// [`BLOCKERS_SHOWN_MAX`].
    pub blockers: Vec<ClaimId>,
    /// The number of all claims that block the waiter on this lock.
    pub blocker_count: u32,
    /// Other locks of the claim that it cannot have now either.
    pub other_blocked_locks: Vec<LockName>,
    /// How many more such locks are not listed, because the reader has no right to them.
    pub hidden_lock_count: u32,
    /// Whether the claim waits for reports whether a delegated lock is in use.
    pub is_try: bool,
}

impl Table {
    /// A deadlock is visible if a lock of its victim is. Some of its edges may be hidden.
    pub fn deadlocks_in(&self, range: DeadlockRange, visible: &NameFilter) -> DeadlockPage {
        let mut newest = self.deadlock_records.range(..=range.up_to).rev();
        let deadlocks = newest.by_ref().take(SCAN_MAX).filter_map(|revision| {
            let record = self.history.get(revision)?;
            let mut edges = record.event.cycle()?.clone();
            let is_visible = |edge: &WaitEdge| visible.contains(&edge.lock);
            if !edges.iter().all(is_visible) {
                edges = edges.iter().filter(|it| is_visible(it)).cloned().collect();
            }
            let shows_victim = record.locks.iter().any(|it| visible.contains(&it.name));
            (shows_victim && !edges.is_empty()).then(|| DeadlockView {
                revision: *revision,
                victim: record.info.claim_id.clone(),
                edges,
                unix_ms: record.details.time.unix_ms(),
                repeats: 0,
            })
        });
        let deadlocks = Vec::from_iter(deadlocks.take(range.count));
        let count = range.count - deadlocks.len();
        let unread = newest.next().filter(|_| count > 0);
        let rest = unread.map(|&up_to| DeadlockRange { up_to, count });
        DeadlockPage { deadlocks, rest }
    }

    /// An order is visible if both locks of its sample are, and an inversion if all its classes have visible orders.
    pub fn lock_order_view(&self, visible: &NameFilter) -> LockOrderView {
        let is_visible = |edge: &LockOrderEdge| {
            visible.contains(&edge.sample.held) && visible.contains(&edge.sample.taken)
        };
        let visible_edges = || self.lock_order_edges().filter(|it| is_visible(it.2));
        let classes: BTreeSet<&LockClass> = visible_edges().flat_map(|it| [it.0, it.1]).collect();
        let edges = visible_edges().map(|(before, after, edge)| {
            let mut edge = edge.clone();
            if !visible.covers("") && !edge.closed_cycle.iter().all(|it| classes.contains(it)) {
                edge.closed_cycle = Arc::default();
            }
            (before.clone(), after.clone(), edge)
        });
        let violations = visible_edges().filter_map(|(before, after, edge)| {
            let policy = self.violated_order(&edge.sample.held, &edge.sample.taken)?;
            Some(((before.clone(), after.clone()), policy.clone()))
        });
        let declared = self.policies.iter().flat_map(|(prefix, policy)| {
            let earlier = policy.after.iter();
            earlier.map(move |before| DeclaredOrder {
                before: before.clone(),
                after: prefix.clone(),
                is_enforced: policy.order_enforced,
            })
        });
        let declared =
            declared.filter(|it| visible.overlaps(&it.before) && visible.overlaps(&it.after));
        let mut teams = self.order_edges_by_team.teams().map(|(team, _)| team);
        let is_affected = teams.any(|it| visible.overlaps(&it.0) && self.has_most_order_edges(it));
        LockOrderView {
            edges: edges.collect(),
            missed_edges: if is_affected {
                self.counters.missed_order_edges
            } else {
                0
            },
            declared: declared.collect(),
            violated_policies: violations.collect(),
        }
    }

    /// A session is visible if all names with its prefix are, or if it has a claim on a visible lock. Only such claims count.
    pub fn sessions_view(&self, visible: &NameFilter) -> SessionsView {
        let mut view = SessionsView::default();
        let mut remaining = CLAIMS_COUNTED_MAX;
        let sessions = self.sessions();
        for (id, session) in sessions.filter(|(_, it)| visible.overlaps(&it.name_prefix)) {
            if view.sessions.len() >= SESSIONS_SHOWN_MAX {
                view.truncated = true;
                break;
            }
            let mut summary = SessionSummary {
                session: id,
                identity: session.identity.clone(),
                ttl_ms: session.ttl_ms,
                claims: 0,
                waiting: 0,
                delegations: 0,
                sidecar_version: None,
            };
            for (name, claim) in self.claims_of(id).take(remaining + 1) {
                if remaining == 0 {
                    view.truncated = true;
                    break;
                }
                remaining -= 1;
                if !claim.locks.iter().any(|it| visible.contains(&it.name)) {
                    continue;
                }
                summary.claims += 1;
                summary.waiting += u32::from(matches!(claim.stage, ClaimStage::Waiting { .. }));
                summary.delegations += u32::from(self.is_delegated(name));
            }
            if summary.claims > 0 || visible.covers(&session.name_prefix) {
                view.sessions.push(summary);
            }
        }
        view
    }

    pub fn wait_graph_view(&self, visible: &NameFilter) -> WaitGraphView {
        let mut view = WaitGraphView::default();
        let mut remaining = WAITERS_READ_MAX;
        for (name, lock) in visible
            .names(&self.contended_locks)
            .filter_map(|name| self.locks.get_listed(name))
        {
            if self
                .add_wait_edges(name, lock, &mut remaining, &mut view.edges)
                .is_none()
            {
                view.truncated = true;
                break;
            }
        }
        view
    }

    /// Adds the edges of the waiters for one lock. `None` if there are too many waiters or edges.
    fn add_wait_edges(
        &self,
        name: &LockName,
        lock: &Lock,
        remaining: &mut usize,
        edges: &mut Vec<WaitEdge>,
    ) -> Option<()> {
        let held = lock.holders.occupancy();
        // Only shared requests are compatible with each other. All others wait for everything ahead of them, so an
        // edge to the last such waiter stands for all claims ahead of it.
        let mut last: Option<ClaimRef> = None;
        let mut readers: Vec<ClaimRef> = Vec::new();
        for waiter in lock.queue.iter() {
            *remaining = remaining.checked_sub(1)?;
            let (mode, waiter) = (waiter.mode, &waiter.claim);
            let is_reader = mode == Mode::Shared;
            let before = readers.iter().filter(|_| !is_reader);
            let mut blockers: Vec<(ClaimRef, bool)> = before.map(|name| (*name, false)).collect();
            match last {
                Some(last) if blockers.is_empty() => blockers.push((last, false)),
                Some(_) => {} // the shared waiters ahead already have an edge to it
                None if held.is_clear_for(mode) => {}
                None if !blockers.is_empty() && !held.is_clear_for(Mode::Shared) => {}
                None => {
                    let room = (WAIT_EDGES_MAX + 1).saturating_sub(edges.len());
                    let holders = lock.holders.claims().take(room);
                    blockers.extend(holders.map(|holder| (*holder, true)));
                }
            }
            for (blocker, held) in blockers {
                if edges.len() >= WAIT_EDGES_MAX {
                    return None;
                }
                edges.push(WaitEdge {
                    lock: name.clone(),
                    waiter: self.claim_summary(*waiter),
                    blocker: self
                        .local_holder(blocker)
                        .unwrap_or_else(|| self.claim_summary(blocker)),
                    blocker_holds: held,
                });
            }
            if is_reader {
                readers.push(*waiter);
            } else {
                readers.clear();
                last = Some(*waiter);
            }
        }
        Some(())
    }

    /// `age` returns a lower bound for the time since a revision.
    pub fn explain_lock(
        &self,
        name: &LockName,
        age: impl Fn(Revision) -> Duration,
    ) -> LockExplanation {
        let lock = self.lock_view(name);
        let holders = lock.holders.into_iter().map(|holder| HolderDetails {
            held_for: self.hold_time(holder.claim, &age),
            is_delegated: self.is_delegated(holder.claim),
            local_holder: self.local_holder(holder.claim),
            holder,
        });
        let queue = lock.queue.into_iter();
        let queue = queue.map(|waiter| self.waiter_details(name, waiter));
        let (history, unsearched_before) = self.last_records(name, None);
        LockExplanation {
            holders: holders.collect(),
            queue: queue.collect(),
            chain: self.wait_chain(name),
            has_hidden_chain: false,
            dropped_up_to: self.lock_history_gap(name),
            history,
            unsearched_before,
            name: lock.name,
            holder_count: lock.holder_count,
            waiter_count: lock.waiter_count,
            lock_delay_ms: lock.lock_delay_ms,
        }
    }

    /// One step of the search for [`LockExplanation::history`], with its [`LockExplanation::unsearched_before`].
    pub fn last_records(
        &self,
        name: &LockName,
        before: Option<Revision>,
    ) -> (Vec<HistoryView>, Option<Revision>) {
        let (records, next) = self.lock_history(name, before, RECORDS_SHOWN_MAX);
        let next = next.filter(|at| records.is_empty() && self.history.keys().next() != Some(at));
        (records, next)
    }

    /// `age` returns a lower bound for the time since a revision.
    pub fn hold_time(&self, holder: ClaimRef, age: impl Fn(Revision) -> Duration) -> Duration {
        match self.claims.get(&holder).expect(CLAIM_IS_LIVE).stage {
            ClaimStage::Holding {
                granted_at,
                held_before_ms,
                ..
            } => age(granted_at).saturating_add(Duration::from_millis(held_before_ms)),
            ClaimStage::Waiting { .. } => Duration::ZERO,
        }
    }

    fn waiter_details(&self, name: &LockName, waiter: WaiterView) -> WaiterDetails {
        let claim = self.claims.get(&waiter.claim).expect(CLAIM_IS_LIVE);
        let lock = self.locks.get(name);
        let lock = lock.expect("a lock with waiters exists");
        let mode = waiter.mode;
        let mut details = WaiterDetails {
            blockers: Vec::new(),
            blocker_count: 0,
            other_blocked_locks: Vec::new(),
            hidden_lock_count: 0,
            is_try: self.wait_reason(waiter.claim) != WaitReason::Lock,
            waiter,
        };
        let ClaimStage::Waiting { position, .. } = claim.stage else {
            return details;
        };
        let blocked = claim
            .locks
            .iter()
            .filter(|request| !self.is_grantable_at(request, position));
        let mut is_blocked_here = false;
        for request in blocked {
            if request.name == *name {
                is_blocked_here = true;
            } else {
                details.other_blocked_locks.push(request.name.clone());
            }
        }
        if is_blocked_here && lock.delay.is_none() {
            // Either all holders of a lock block this mode, or none.
            let is_held_by_blockers = !lock.holders.occupancy().is_clear_for(mode);
            let before = lock.queue.totals_before(position);
            let compatible_count = match mode {
                Mode::Shared => before.occupancy.shared_count(),
                Mode::Exclusive | Mode::Semaphore { .. } => 0,
            };
            let blocker_count = before.waiter_count - compatible_count
                + if is_held_by_blockers {
                    lock.holders.len()
                } else {
                    0
                };
            details.blocker_count = u32::try_from(blocker_count).unwrap_or(u32::MAX);
            let holders = lock.holders.claims().filter(|_| is_held_by_blockers);
            let earlier = lock.queue.range(QueuePosition::FIRST, position);
            let earlier = earlier.filter(|one| (one.mode, mode) != (Mode::Shared, Mode::Shared));
            let others = holders.chain(earlier.map(|one| &one.claim));
            details.blockers = others
                .take(BLOCKERS_SHOWN_MAX)
                .map(|other| {
                    let blocker = self
                        .local_holder(*other)
                        .unwrap_or_else(|| self.claim_summary(*other));
                    blocker.info.claim_id
                })
                .collect();
        }
        details
    }
}
