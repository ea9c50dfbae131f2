//! Combines what several clusters have answered.

use std::sync::Arc;
use std::time::Duration;

use crate::service::{
    ClaimView, ClusterMode, Consistency, ContentionView, DiagnosticQuery, DiagnosticResult,
    HistoryView, LockView, ModeView, Page, ReadResult, StatusView, TimeWindow, Unavailable,
};
use sidelock_table::views::contention::{ContendedLock, ContentionTotals};
use sidelock_table::views::diagnostics::LockOrderView;
use sidelock_table::views::locks::UNKNOWN_AGE_MS;

/// The name of a cluster, and its result if that came in time.
type ClusterRead<T> = (Arc<str>, Option<Result<ReadResult<T>, Unavailable>>);

/// The results of the same read at each cluster. If one does not answer, a linearizable read fails; others return what is known,
/// with an unknown age.
pub fn merge_reads<T>(
    reads: Vec<ClusterRead<T>>,
    consistency: Consistency,
    merge: impl FnOnce(Vec<T>) -> T,
) -> Result<ReadResult<T>, Unavailable> {
    let mut outage = None;
    let mut values = Vec::new();
    let (mut linearizable, mut age) = (true, Duration::ZERO);
    let mut missing_clusters = Vec::new();
    for (cluster, read) in reads {
        match read {
            Some(Ok(read)) => {
                linearizable &= read.linearizable;
                age = age.max(read.age);
                values.push(read.value);
            }
            failed => {
                outage = failed.and_then(Result::err).or(outage);
                missing_clusters.push(cluster);
            }
        }
    }
    if let Some(error) = outage
        && (values.is_empty() || consistency == Consistency::Linearizable)
    {
        return Err(error);
    }
    if !missing_clusters.is_empty() {
        linearizable = false;
        age = Duration::from_millis(UNKNOWN_AGE_MS.into());
    }
    let value = match values.len() {
        1 => values.remove(0),
        _ => merge(values),
    };
    Ok(ReadResult {
        value,
        linearizable,
        age,
        missing_clusters,
    })
}

/// Merges sorted pages. A page that is not the last one ends the list at its last item: its cluster may have more items before
/// those of the others.
fn merge_pages<T, K: Ord>(
    pages: Vec<Page<T>>,
    limit: usize,
    key: impl Fn(&T) -> K,
    cursor: impl Fn(&T) -> String,
) -> Page<T> {
    let ends = pages.iter().filter(|page| page.next_cursor.is_some());
    let end = ends.filter_map(|page| page.items.last().map(&key)).min();
    let mut has_more = end.is_some();
    let mut items: Vec<T> = pages.into_iter().flat_map(|page| page.items).collect();
    items.sort_by_key(&key);
    if let Some(end) = end {
        items.retain(|item| key(item) <= end);
    }
    has_more |= items.len() > limit;
    items.truncate(limit);
    Page {
        next_cursor: items.last().filter(|_| has_more).map(cursor),
        items,
    }
}

/// Claims by id.
pub fn merge_claims(mut pages: Vec<Page<ClaimView>>, limit: usize) -> Page<ClaimView> {
    if pages.len() == 1 {
        return pages.remove(0);
    }
    let id = |claim: &ClaimView| claim.claim_id.clone();
    merge_pages(pages, limit, id, |claim| claim.claim_id.to_string())
}

/// Locks by name.
pub fn merge_locks(pages: Vec<Page<LockView>>, limit: usize) -> Page<LockView> {
    let name = |lock: &LockView| lock.name.clone();
    merge_pages(pages, limit, name, |lock| lock.name.to_string())
}

/// Records of one lock, newest first.
pub fn merge_history(pages: Vec<Page<HistoryView>>, limit: usize) -> Page<HistoryView> {
    let newest_first = |view: &HistoryView| std::cmp::Reverse(view.revision);
    merge_pages(pages, limit, newest_first, |view| view.revision.to_string())
}

/// All results belong to the same query.
pub fn merge_diagnostics(
    results: Vec<DiagnosticResult>,
    query: &DiagnosticQuery,
) -> DiagnosticResult {
    let mut results = results.into_iter();
    let first = results.next().expect("at least one cluster has answered");
    let mut merged = results.fold(first, |merged, other| match (merged, other) {
        (DiagnosticResult::Deadlocks(mut all), DiagnosticResult::Deadlocks(mut more)) => {
            all.append(&mut more);
            DiagnosticResult::Deadlocks(all)
        }
        (DiagnosticResult::LockOrder(all), DiagnosticResult::LockOrder(more)) => {
            DiagnosticResult::LockOrder(merge_lock_orders(all, more))
        }
        (DiagnosticResult::Waits(mut all), DiagnosticResult::Waits(mut more)) => {
            all.edges.append(&mut more.edges);
            all.truncated |= more.truncated;
            DiagnosticResult::Waits(all)
        }
        (DiagnosticResult::Sessions(mut all), DiagnosticResult::Sessions(mut more)) => {
            all.sessions.append(&mut more.sessions);
            all.truncated |= more.truncated;
            DiagnosticResult::Sessions(all)
        }
        (DiagnosticResult::Contention(one), DiagnosticResult::Contention(other)) => {
            let window = one.window;
            let limit = match query {
                DiagnosticQuery::Contention { limit, .. } => *limit as usize,
                _ => usize::MAX,
            };
            DiagnosticResult::Contention(merge_contention(vec![one, other], window, limit))
        }
        (merged, _other) => merged,
    });
    if let (DiagnosticResult::Deadlocks(all), DiagnosticQuery::Deadlocks { limit }) =
        (&mut merged, query)
    {
        all.truncate(usize::try_from(*limit).unwrap_or(usize::MAX));
    }
    merged
}

/// Clusters observe the same classes and have the same policies, so each edge and declaration appears once.
fn merge_lock_orders(mut all: LockOrderView, mut more: LockOrderView) -> LockOrderView {
    all.edges.append(&mut more.edges);
    all.edges.sort_by(|a, b| (&a.0, &a.1).cmp(&(&b.0, &b.1)));
    all.edges.dedup_by(|next, kept| {
        let is_same = next.0 == kept.0 && next.1 == kept.1;
        if is_same {
            if kept.2.closed_cycle.is_empty() {
                std::mem::swap(next, kept);
            }
            kept.2.count += next.2.count;
        }
        is_same
    });
    all.missed_edges += more.missed_edges;
    more.declared.retain(|it| !all.declared.contains(it));
    all.declared.append(&mut more.declared);
    all.declared.sort_by(|a, b| a.after.cmp(&b.after));
    all.violated_policies.append(&mut more.violated_policies);
    all
}

/// A lock that has moved has contention in two clusters.
fn add_contention(sum: &mut ContendedLock, other: ContendedLock) {
    sum.wait_time += other.wait_time;
    sum.overcount += other.overcount;
    sum.waits += other.waits;
    sum.longest_wait = sum.longest_wait.max(other.longest_wait);
    sum.waiters += other.waiters;
    sum.peak_waiters = sum.peak_waiters.max(other.peak_waiters);
    sum.holds += other.holds;
    sum.hold_time += other.hold_time;
    sum.refused_tries += other.refused_tries;
    sum.recalls += other.recalls;
    let sample_count = sum.samples.len().max(other.samples.len());
    sum.samples.extend(other.samples);
    sum.samples.sort_by_key(|sample| sample.ended_ago);
    sum.samples.truncate(sample_count);
}

/// The locks with the longest total wait time.
pub fn merge_contention(
    mut views: Vec<ContentionView>,
    window: TimeWindow,
    limit: usize,
) -> ContentionView {
    if views.len() == 1 {
        return views.remove(0);
    }
    let mut totals = ContentionTotals::default();
    let mut locks: Vec<ContendedLock> = Vec::new();
    for view in views {
        totals.wait_time += view.totals.wait_time;
        totals.waits += view.totals.waits;
        totals.holds += view.totals.holds;
        totals.recalls += view.totals.recalls;
        totals.refused_tries += view.totals.refused_tries;
        for lock in view.locks {
            match locks.iter_mut().find(|known| known.name == lock.name) {
                Some(known) => add_contention(known, lock),
                None => locks.push(lock),
            }
        }
    }
    locks.sort_by_key(|lock| std::cmp::Reverse((lock.wait_time, lock.refused_tries)));
    locks.truncate(limit);
    ContentionView {
        window,
        totals,
        locks,
    }
}

/// The worst mode, and that of each cluster. The names are empty without a fleet.
pub fn merge_modes(mut views: Vec<(Arc<str>, ModeView)>) -> ModeView {
    let clusters = views.iter().filter(|(name, _)| !name.is_empty());
    let clusters = clusters.map(|(name, view)| ClusterMode {
        name: name.clone(),
        status: view.status,
    });
    let clusters: Vec<ClusterMode> = clusters.collect();
    let sessions = views.iter().flat_map(|(_, view)| view.sessions.clone());
    let sessions = sessions.collect();
    // Among equal modes, the cluster that has not answered for the longest time explains most.
    views.sort_by_key(|(_, view)| {
        let waited = view.outage.as_ref().map(|_| view.last_quorum_ago);
        std::cmp::Reverse((view.status.mode, view.status.reason.is_some(), waited))
    });
    let (_, worst) = views.swap_remove(0);
    ModeView {
        sessions,
        clusters,
        ..worst
    }
}

/// Sums of all clusters in use, and all connections.
pub fn merge_status(statuses: Vec<StatusView>) -> StatusView {
    let mut statuses = statuses.into_iter();
    let first = statuses.next().expect("the first cluster is always in use");
    statuses.fold(first, |mut all, mut more| {
        all.granted += more.granted;
        all.queued += more.queued;
        all.operations_in_flight += more.operations_in_flight;
        all.frames_sent += more.frames_sent;
        all.operations_sent += more.operations_sent;
        all.granted_locally += more.granted_locally;
        all.delegations += more.delegations;
        all.cores.append(&mut more.cores);
        all
    })
}
