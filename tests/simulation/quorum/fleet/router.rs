//! One request about a durable claim at a sidecar of a fleet. The sidecar's own `cluster_choice` decides where it goes. This file
//! only sends and waits, as `claim_lookup.rs` and `fan_out.rs` do with tokio.

use std::task::{Poll, ready};
use std::time::Duration;

use sidelock::platform::clock::Instant;
use sidelock::sidecar::fleet::cluster_choice::{self, ClusterAnswer};
use sidelock::sidecar::lock_manager::state::{CallerResponse, LockManager};
use sidelock::sidecar::service::{ClaimError, ClaimRequest, TraceContext, Unavailable};
use sidelock::table::fleet::hash_slot::HashSlot;
use sidelock::table::id::ClaimId;

use super::world::FleetWorld;
use crate::apps::call::Call;

/// A tenth of the time after which the simulated sidecars assume an outage.
const GRACE_US: u64 = 100_000;

#[derive(Debug, Clone)]
pub enum Action {
    Claim(Box<ClaimRequest>),
    Read,
    Renew,
    Release,
}

pub struct RoutedRequest {
    pub pod: usize,
    id: ClaimId,
    action: Action,
    lookup: Option<Lookup>,
    /// The clusters that get the request, last first.
    targets: Vec<usize>,
    call: Option<Call>,
}

struct Lookup {
    calls: Vec<Call>,
    answers: Vec<ClusterAnswer<usize>>,
    enough_since: Option<u64>,
}

impl RoutedRequest {
    pub fn start(fleet: &mut FleetWorld, pod: usize, id: ClaimId, action: Action) -> Self {
        let mut request = Self {
            pod,
            id,
            action,
            lookup: None,
            targets: Vec::new(),
            call: None,
        };
        if let Some(owner) = request.first_manager(fleet, LockManager::owns_id) {
            request.targets.push(owner);
            return request;
        }
        if let Action::Claim(claim) = &request.action {
            let of_slot = fleet.route(pod, HashSlot::of(claim.locks[0].name.as_str()));
            let next = request.first_manager(fleet, LockManager::has_claim);
            request.targets = [of_slot].into_iter().chain(next).collect();
        }
        let asked = (0..fleet.clusters.len()).filter(|it| request.targets.last() != Some(it));
        let (calls, answers) = asked
            .map(|it| (request.send(fleet, it, &Action::Read), (it, None)))
            .unzip();
        request.lookup = Some(Lookup {
            calls,
            answers,
            enough_since: None,
        });
        request
    }

    /// The response with its cluster. `None` if the lookup has failed, or the sidecar's process has ended.
    pub fn poll(&mut self, fleet: &mut FleetWorld) -> Poll<Option<(usize, CallerResponse)>> {
        let is_claim = matches!(self.action, Action::Claim(_));
        if let Some(lookup) = &mut self.lookup {
            let answers = ready!(lookup.poll(fleet, is_claim));
            self.lookup = None;
            match is_claim {
                true => self.targets.extend(cluster_choice::earlier_users(answers)),
                false => self.targets = Vec::from_iter(self.cluster_of_claim(fleet, answers)),
            }
        }
        let Some(&cluster) = self.targets.last() else {
            return Poll::Ready(None);
        };
        let call = self
            .call
            .take()
            .unwrap_or_else(|| self.send(fleet, cluster, &self.action));
        match call.poll(fleet.now_us(), &mut fleet.clusters[cluster].pods) {
            Poll::Pending => self.call = Some(call),
            Poll::Ready(Some(CallerResponse::ClaimChanged)) => {}
            Poll::Ready(Some(CallerResponse::Claim(Err(ClaimError::Unavailable(
                Unavailable::Moved { .. },
            )))))
                if self.targets.len() > 1 =>
            {
                self.targets.pop();
            }
            Poll::Ready(response) => return Poll::Ready(response.map(|it| (cluster, it))),
        }
        Poll::Pending
    }

    fn cluster_of_claim(
        &self,
        fleet: &mut FleetWorld,
        answers: Vec<ClusterAnswer<usize>>,
    ) -> Option<usize> {
        let is_incomplete = answers.iter().any(|(_, it)| it.is_none());
        fleet
            .coverage
            .add("lookups_without_a_cluster", is_incomplete.into());
        match cluster_choice::clusters_of_claim(answers).ok()?[..] {
            [] => Some(
                self.first_manager(fleet, LockManager::has_claim)
                    .unwrap_or(0),
            ),
            [cluster] => Some(cluster),
            [_, _, ..] => None,
        }
    }

    fn first_manager(
        &self,
        fleet: &mut FleetWorld,
        has_id: fn(&mut LockManager, Instant, &ClaimId) -> bool,
    ) -> Option<usize> {
        fleet.clusters.iter_mut().position(|world| {
            world.pods[self.pod].change(world.now_us, |it, now| has_id(it, now, &self.id))
        })
    }

    fn send(&self, fleet: &mut FleetWorld, cluster: usize, action: &Action) -> Call {
        let (now, id) = (fleet.now_us(), &self.id);
        let pod = &mut fleet.clusters[cluster].pods[self.pod];
        match action.clone() {
            Action::Claim(request) => Call::send(now, pod, CallerResponse::Claim, |it, now| {
                it.claim(now, id.clone(), *request, TraceContext::default())
            }),
            Action::Read => Call::send(now, pod, CallerResponse::View, |it, now| {
                it.poll_claim(now, id, None, Duration::ZERO)
            }),
            Action::Renew => Call::send(now, pod, CallerResponse::Renew, |it, now| {
                it.renew_by_id(now, id, None, None)
            }),
            Action::Release => Call::send(now, pod, CallerResponse::Release, |it, now| {
                it.release_by_id(now, id, false)
            }),
        }
    }
}

impl Lookup {
    /// A new claim waits for no cluster beyond the grace.
    fn poll(&mut self, fleet: &mut FleetWorld, is_claim: bool) -> Poll<Vec<ClusterAnswer<usize>>> {
        let now = fleet.now_us();
        let calls = self.calls.iter().zip(&mut self.answers);
        for (call, (cluster, answer)) in calls.filter(|(_, (_, it))| it.is_none()) {
            *answer = match call.poll(now, &mut fleet.clusters[*cluster].pods) {
                Poll::Pending => None,
                Poll::Ready(Some(CallerResponse::View(read))) => Some(read),
                Poll::Ready(_no_answer) => Some(Err(Unavailable::Draining.into())),
            };
        }
        if is_claim || cluster_choice::is_conclusive(&self.answers) {
            self.enough_since.get_or_insert(now);
        }
        let is_complete = self.answers.iter().all(|(_, it)| it.is_some());
        match is_complete || self.enough_since.is_some_and(|it| it + GRACE_US <= now) {
            true => Poll::Ready(std::mem::take(&mut self.answers)),
            false => Poll::Pending,
        }
    }
}
