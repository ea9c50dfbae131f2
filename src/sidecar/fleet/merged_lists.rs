//! Combines what several clusters have answered. Queries merge their own outputs.

use std::sync::Arc;
use std::time::Duration;

use crate::service::{
    ClaimView, ClusterMode, Consistency, ContentionView, ModeView, Page, ReadResult, StatusView,
    TimeWindow, Unavailable,
};
use sidelock_queries::Query;
use sidelock_queries::contention::GetContention;
use sidelock_table::views::locks::UNKNOWN_AGE_MS;

const HOME_IS_IN_USE: &str = "the first cluster is always in use";

/// The name of a cluster, and its result if that came in time.
type ClusterRead<T> = (Arc<str>, Option<Result<ReadResult<T>, Unavailable>>);

/// The results of the same read at each cluster. If one does not answer, a linearizable read fails; others return what is known,
/// with an unknown age.
pub fn merge_reads<T>(
    reads: Vec<ClusterRead<T>>,
    consistency: Consistency,
    merge: impl FnMut(T, T) -> T,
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
    let value = values.into_iter().reduce(merge);
    let value = value.ok_or(Unavailable::UnusableReply {
        why: "the fleet has no clusters",
    })?;
    Ok(ReadResult {
        value,
        linearizable,
        age,
        missing_clusters,
    })
}

/// Claims by id.
pub fn merge_claims(pages: Vec<Page<ClaimView>>, limit: usize) -> Page<ClaimView> {
    let merge = |one: Page<ClaimView>, other| one.merge(other, limit, |it| it.claim_id.clone());
    pages.into_iter().reduce(merge).expect(HOME_IS_IN_USE)
}

/// The locks with the longest total wait time.
pub fn merge_contention(
    views: Vec<ContentionView>,
    window: TimeWindow,
    limit: usize,
) -> ContentionView {
    let all = GetContention {
        window,
        limit: u32::MAX,
    };
    let merged = views.into_iter().reduce(|one, other| all.merge(one, other));
    let mut merged = merged.expect(HOME_IS_IN_USE);
    merged.locks.truncate(limit);
    merged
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
    let first = statuses.next().expect(HOME_IS_IN_USE);
    statuses.fold(first, |mut all, mut more| {
        all.granted += more.granted;
        all.queued += more.queued;
        all.standbys += more.standbys;
        all.operations_in_flight += more.operations_in_flight;
        all.frames_sent += more.frames_sent;
        all.operations_sent += more.operations_sent;
        all.granted_locally += more.granted_locally;
        all.delegations += more.delegations;
        all.cores.append(&mut more.cores);
        all
    })
}
