//! Nodes tell each other how long ago they applied which revision: rule D11 of `docs/internals/protocol.md`.
//!
//! Leases, holds, lock-delays and closures count from a revision. A node that was away applies that revision late, or gets it in a
//! snapshot. Without the ages of its peers, it would start these times again.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;
use tonic::{Request, Response, Status};

use super::replicated_table::{CurrentTable, ReplicatedTable};
use crate::raft::group::CurrentGroup;
use crate::raft::network::Network;
use crate::raft::service::check_route;
use sidelock_platform::clock::{Instant, SharedClock};
use sidelock_table::duration::millis;
use sidelock_table::id::Revision;
use sidelock_telemetry::metrics::core_metrics::CountedEvent;
use sidelock_timers::revision_ages::AgeSamples;
use sidelock_wire::v1;
use sidelock_wire::v1::timers_server::{Timers, TimersServer};

/// A node can lead a moment after it has caught up.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The least time between two requests to one node.
const REQUEST_INTERVAL: Duration = Duration::from_secs(1);

pub struct TimersService {
    group: CurrentGroup,
    table: CurrentTable,
}

/// The gRPC service for a tonic server.
pub fn timers_server(group: CurrentGroup, table: CurrentTable) -> TimersServer<TimersService> {
    TimersServer::new(TimersService { group, table })
}

#[tonic::async_trait]
impl Timers for TimersService {
    async fn get_revision_ages(
        &self,
        request: Request<v1::RevisionAgesRequest>,
    ) -> Result<Response<v1::RevisionAgesReply>, Status> {
        let request = request.into_inner();
        check_route(&self.group, request.route.as_ref())?;
        let table = self.table.borrow().clone();
        let table = table.ok_or_else(|| Status::unavailable("this node has no table"))?;
        // This runs on Raft's thread, which must not wait for the timers.
        let after = Revision(request.after);
        let read = move || table.reader().times(|it, now| it.ages_after(now, after));
        let samples = tokio::task::spawn_blocking(read).await;
        let samples = samples.map_err(|_| Status::internal("reading the ages panicked"))?;
        let ages = samples.ages.into_iter();
        let (revisions, ages_ms) = ages.map(|(at, age)| (at.0, millis(age))).unzip();
        Ok(Response::new(v1::RevisionAgesReply { revisions, ages_ms }))
    }
}

/// What this node has learned from another one.
#[derive(Default)]
struct PeerProgress {
    /// The last revision in its replies; `None` before the first reply.
    known_until: Option<Revision>,
    next_request: Instant,
}

/// Asks each other member once, and again whenever this node has applied newer revisions late. Never ends.
pub async fn learn_ages(table: &ReplicatedTable, network: &Network, clock: &SharedClock) {
    let mut peers: BTreeMap<u64, PeerProgress> = BTreeMap::new();
    let leadership = table.group().leadership();
    let limit = table.group().timings().read_timeout();
    loop {
        let mut members = leadership.borrow().members.nodes.clone();
        members.retain(|(id, _)| *id != table.group().raft_id());
        peers.retain(|id, _| members.iter().any(|(member, _)| member == id));
        let (now, last_late) = table
            .reader()
            .times(|it, now| (now, it.last_late_revision()));
        let requests = members.iter().filter_map(|(id, address)| {
            let peer = peers.entry(*id).or_default();
            let is_due = peer.known_until < Some(last_late) && peer.next_request <= now;
            let after = peer.known_until.unwrap_or_default();
            is_due.then_some(async move {
                let reply = timeout(limit, network.revision_ages(*id, address, after));
                let reply = reply.await.ok().and_then(Result::ok);
                (
                    *id,
                    reply.map(|it| learn(table, clock.now(), it).max(after)),
                )
            })
        });
        for (id, known_until) in join_all(requests).await {
            let peer = peers.entry(id).or_default();
            peer.known_until = peer.known_until.max(known_until);
            peer.next_request = clock.now() + REQUEST_INTERVAL;
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Returns the last revision of the reply. The ages count from its arrival, so they are still least ages.
fn learn(table: &ReplicatedTable, at: Instant, reply: v1::RevisionAgesReply) -> Revision {
    let last = Revision(reply.revisions.last().copied().unwrap_or(0));
    let revisions = reply.revisions.into_iter().map(Revision);
    let ages = reply.ages_ms.into_iter().map(Duration::from_millis);
    let ages = revisions.zip(ages).collect();
    let (reader, dispatcher) = (table.reader(), table.dispatcher());
    if reader.times(|times, _| times.merge(&AgeSamples { at, ages })) {
        reader.read(|table| dispatcher.leader().restart_timers(reader.now(), table));
        let metrics = table.telemetry().metrics();
        metrics.count_event(CountedEvent::TimerCorrection);
    }
    last
}
