//! Decides when the sidecar reaches the leader through another node, and when it returns to the direct way.
//!
//! The lock manager sees a tunnel as one more stream to the leader, and prefers it. A new way is always ready before the old
//! one is given up, so a change costs one attach of the session.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use tokio::time::{sleep, timeout};

use super::connection::{StreamHost, run_stream};
use super::frame::ConnectFailure;
use super::links::{Link, Links};
use super::route::{Route, Target, find_route, unreached_members};
use super::stream_error::{StreamError, describe_credential_error, error_with_causes};
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::backoff::{Backoff, equal_jitter};
use sidelock_platform::clock::Instant;

/// Followers name a leader that was killed for some tens of milliseconds. No sidecar acts before this time.
const FAILOVER_DELAY: Duration = Duration::from_millis(150);
/// A direct connection has this head start.
const DIRECT_HEAD_START: Duration = Duration::from_millis(250);
/// The longest pauses between two searches, at first and after several failures.
const SEARCH_PAUSE_MIN: Duration = Duration::from_millis(200);
const SEARCH_PAUSE_MAX: Duration = Duration::from_secs(2);
/// A leader that doubts for a shorter time keeps its tunnel.
const LEADERLESS_MAX: Duration = Duration::from_secs(2);

/// Time between two pings on a direct way that is on probation.
const PROBATION_INTERVAL: Duration = Duration::from_millis(500);
/// Pings in a row that the direct way must pass. With 30 % of the packets lost, it does so once in 1,000 tries.
const PROBATION_PINGS_MIN: u32 = 10;
/// The probation doubles up to this number each time that the direct way fails again within [`RELAPSE_WINDOW`].
const PROBATION_PINGS_MAX: u32 = 160;
const RELAPSE_WINDOW: Duration = Duration::from_secs(60);
/// The direct way may be this much slower than the tunnel. TCP repeats a lost packet after 200 ms at the earliest.
const PROBATION_TOLERANCE: Duration = Duration::from_millis(100);

/// Why the sidecar needs a tunnel.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Need {
    /// The direct way to this leader does not work.
    Leader(Target),
    /// The nodes that answer know no leader, but the others may.
    Search,
}

/// Why the sidecar gives up a tunnel.
enum TunnelEnd {
    Broken(Option<StreamError>),
    LeaderChanged,
    DirectWayWorks,
    Replaced(Route),
}

/// Keeps a tunnel open whenever one is needed. `node` is the index of its stream. Never ends.
pub async fn maintain_tunnel<H: StreamHost>(host: Arc<H>, node: usize) {
    if mutants::is_active(Mutant::NoTunnel) {
        return;
    }
    let mut probation = Probation::default();
    let mut has_broken = false;
    loop {
        let need = host.links().wait_for(|| current_need(&*host)).await;
        let has_changed = || (current_need(&*host).as_ref() != Some(&need)).then_some(());
        let is_urgent = std::mem::take(&mut has_broken) || has_stall(host.links());
        let route = tokio::select! {
            biased;
            () = host.links().wait_for(has_changed) => None,
            route = async {
                if !is_urgent {
                    try_direct_way(host.links()).await;
                }
                search_route(&*host, node, &need).await
            } => Some(route),
        };
        host.record_connect_failure(node, None);
        if let Some(route) = route {
            has_broken = use_tunnels(&host, node, route, &mut probation).await;
        }
    }
}

fn current_need<H: StreamHost>(host: &H) -> Option<Need> {
    let links = host.links();
    if links.direct().is_empty() {
        return None;
    }
    let Some(leader) = host.known_leader() else {
        return (!unreached_members(host).is_empty()).then_some(Need::Search);
    };
    let direct = links.direct_to(leader.0);
    let is_failing = direct.is_empty() || direct.iter().any(|link| link.is_stalled());
    is_failing.then_some(Need::Leader(leader))
}

fn has_stall(links: &Links) -> bool {
    links.direct().iter().any(|link| link.is_stalled())
}

/// The leader may just have restarted, or the sidecar has just heard of it.
async fn try_direct_way(links: &Links) {
    sleep(FAILOVER_DELAY).await;
    links.connect_now();
    sleep(DIRECT_HEAD_START).await;
}

/// Searches until there is a route.
async fn search_route<H: StreamHost>(host: &H, node: usize, need: &Need) -> Route {
    let leader = match need {
        Need::Leader(leader) => Some(leader),
        Need::Search => None,
    };
    let mut backoff = Backoff::new(SEARCH_PAUSE_MIN, SEARCH_PAUSE_MAX);
    loop {
        // A carrier's connection may be dead too. Then there are other ways to try.
        let links = host.links();
        links.await_ping_delay().await;
        links.direct().iter().for_each(|link| link.suspect());
        let unreached = unreached_members(host).len();
        let has_lost_more = || (unreached_members(host).len() > unreached).then_some(());
        let found = tokio::select! {
            found = find_route(host, leader) => found,
            () = links.wait_for(has_lost_more) => continue,
        };
        match (found, leader) {
            (Ok(route), _) => return route,
            (Err(Some(error)), Some(leader)) => {
                let failure = describe_failure(leader, &error);
                let (leader, error) = (&*failure.address, &*failure.why);
                match backoff.pause() == SEARCH_PAUSE_MIN {
                    true => tracing::info!(leader, error, "no tunnel to the leader"),
                    false => tracing::debug!(leader, error, "no tunnel to the leader"),
                }
                host.record_connect_failure(node, Some(failure));
            }
            (Err(_), _) => {}
        }
        sleep(equal_jitter(backoff.advance(), rand::random_range)).await;
    }
}

fn describe_failure((raft_id, address): &Target, error: &StreamError) -> ConnectFailure {
    let credential_error = describe_credential_error(error, None);
    ConnectFailure {
        address: address.clone(),
        raft_id: Some(*raft_id),
        cause: error.cause(credential_error.is_some()),
        why: credential_error.unwrap_or_else(|| error_with_causes(error).into()),
    }
}

/// Uses a route, and those that replace it. True if the last one has broken.
async fn use_tunnels<H: StreamHost>(
    host: &Arc<H>,
    node: usize,
    mut route: Route,
    probation: &mut Probation,
) -> bool {
    let pings = probation.start(host.now());
    loop {
        let started_at = host.now();
        let (leader, through) = (route.leader.1.clone(), route.carrier.clone());
        let (leader, through) = (&*leader, &*through);
        tracing::warn!(leader, through, "reaching the leader through another node");
        let end = use_tunnel(host, node, route, pings).await;
        host.record_connect_failure(node, None);
        match end {
            TunnelEnd::Replaced(next) => route = next,
            TunnelEnd::DirectWayWorks => {
                tracing::info!(leader, "reaching the leader directly again");
                probation.record_return(host.now());
                return false;
            }
            TunnelEnd::LeaderChanged => {
                tracing::info!(leader, "tunnel closed: the node does not lead any more");
                return false;
            }
            TunnelEnd::Broken(error) => {
                let error = error.map(|error| error_with_causes(&error));
                tracing::info!(leader, through, error, "tunnel to the leader has ended");
                // A leader that ends each stream at once must not cause a busy loop.
                if host.now().since(started_at) < SEARCH_PAUSE_MAX {
                    sleep(equal_jitter(2 * SEARCH_PAUSE_MIN, rand::random_range)).await;
                }
                return true;
            }
        }
    }
}

async fn use_tunnel<H: StreamHost>(
    host: &Arc<H>,
    node: usize,
    route: Route,
    probation_pings: u32,
) -> TunnelEnd {
    let Route {
        channel,
        leader,
        carrier,
    } = route;
    let links = host.links();
    let supervise = async {
        let tunnel = links.wait_for(|| links.tunnel()).await;
        tokio::select! {
            () = until_deposed(&**host, leader.0) => TunnelEnd::LeaderChanged,
            () = pass_probation(links, &tunnel, probation_pings) => TunnelEnd::DirectWayWorks,
            end = replace_when_stalled(&**host, node, &tunnel) => end,
        }
    };
    let mut raft_id = None;
    tokio::select! {
        ended = run_stream(host, node, channel, &leader.1, Some(carrier), &mut raft_id) => {
            TunnelEnd::Broken(ended.err())
        }
        end = supervise => end,
    }
}

async fn until_deposed<H: StreamHost>(host: &H, raft_id: u64) {
    let links = host.links();
    let leader = || host.known_leader().map(|(id, _)| id);
    loop {
        links
            .wait_for(|| (leader() != Some(raft_id)).then_some(()))
            .await;
        if timeout(LEADERLESS_MAX, links.wait_for(leader)).await != Ok(raft_id) {
            return;
        }
    }
}

/// Returns when the direct way has passed so many pings in a row. A few more, so that the sidecars do not all return at once.
async fn pass_probation(links: &Links, tunnel: &Link, pings: u32) {
    let pings = pings + rand::rng().random_range(0..4);
    let mut passed = 0;
    while passed < pings {
        sleep(PROBATION_INTERVAL).await;
        let has_passed = match links.direct_to(tunnel.raft_id).pop() {
            Some(direct) => keeps_up(&direct, tunnel).await,
            None => false,
        };
        passed = if has_passed { passed + 1 } else { 0 };
    }
}

/// The tunnel is the measure, so distance and a busy leader do not count against the direct way.
async fn keeps_up(direct: &Link, tunnel: &Link) -> bool {
    let tunnel_is_faster = async {
        sleep(PROBATION_TOLERANCE).await;
        tunnel.ping().await
    };
    tokio::select! {
        biased;
        has_answered = direct.ping() => has_answered,
        _ = tunnel_is_faster => false,
    }
}

/// Returns when the tunnel is stalled and another way works.
async fn replace_when_stalled<H: StreamHost>(host: &H, node: usize, tunnel: &Link) -> TunnelEnd {
    let links = host.links();
    let need = Need::Leader((tunnel.raft_id, tunnel.address.clone()));
    let direct_way_works = || async {
        let direct = links.wait_for(|| links.direct_to(tunnel.raft_id).pop());
        if !direct.await.ping().await {
            pending::<()>().await;
        }
    };
    loop {
        links.wait_for(|| tunnel.is_stalled().then_some(())).await;
        tokio::select! {
            biased;
            () = links.wait_for(|| (!tunnel.is_stalled()).then_some(())) => {}
            () = direct_way_works() => return TunnelEnd::DirectWayWorks,
            route = search_route(host, node, &need) => return TunnelEnd::Replaced(route),
        }
    }
}

/// How long the direct way must work before the sidecar returns to it.
#[derive(Debug, Default)]
struct Probation {
    pings: u32,
    returned_at: Option<Instant>,
}

impl Probation {
    /// A tunnel opens. Returns the number of pings.
    fn start(&mut self, now: Instant) -> u32 {
        self.pings = match self.returned_at {
            Some(at) if now.since(at) < RELAPSE_WINDOW => (2 * self.pings).min(PROBATION_PINGS_MAX),
            Some(_) | None => PROBATION_PINGS_MIN,
        };
        self.pings
    }

    fn record_return(&mut self, now: Instant) {
        self.returned_at = Some(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_direct_way_that_keeps_failing_is_trusted_later_each_time() {
        let mut probation = Probation::default();
        let mut fail_at = |seconds| {
            let now = Instant::from_boot(Duration::from_secs(seconds));
            let pings = probation.start(now);
            probation.record_return(now);
            pings
        };
        let pings = [0, 10, 20, 30, 40, 50, 500].map(&mut fail_at);
        assert_eq!(pings, [10, 20, 40, 80, 160, 160, 10]);
    }
}
