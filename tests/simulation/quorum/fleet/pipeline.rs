//! An app with a durable claim that sends each request to any sidecar of the fleet. It tries random locks under one claim id.
//! No response may call the claim ended or unknown while it is safe, or released while it holds.

use std::task::Poll;
use std::time::Duration;

use rand::RngExt;
use sidelock::sidecar::lock_manager::state::CallerResponse;
use sidelock::sidecar::service::{
    ClaimAnswer, ClaimError, ClaimRequest, ClaimState, ClaimView, ReleaseAnswer, Unavailable,
};
use sidelock::table::id::ClaimId;

use super::pods::claim_one;
use super::router::{Action, RoutedRequest};
use super::world::FleetWorld;
use crate::invariants::belief::SafeClaim;
use crate::transcript;
use crate::world::PODS;

/// Pipelines hold for long, which would keep the locks of other apps from moving.
pub const PIPELINE_LOCKS: [&str; 3] = ["stage-0", "stage-1", "stage-2"];
const ATTEMPTS_MAX: usize = 4;

pub struct Pipeline {
    id: ClaimId,
    request: Option<RoutedRequest>,
    due_at: u64,
    /// The cluster of each failed attempt.
    attempts: Vec<usize>,
    grant: Option<Grant>,
}

struct Grant {
    cluster: usize,
    view: ClaimView,
    safe_until: u64,
    work_until: u64,
}

impl Pipeline {
    pub fn new(id: ClaimId) -> Self {
        Self {
            id,
            request: None,
            due_at: 0,
            attempts: Vec::new(),
            grant: None,
        }
    }

    pub fn safe_claim(&self, now_us: u64) -> Option<SafeClaim<'_>> {
        let view = &self
            .grant
            .as_ref()
            .filter(|it| now_us < it.safe_until)?
            .view;
        Some(SafeClaim {
            pod: PODS,
            id: &self.id,
            locks: &view.locks,
            tokens: &view.tokens,
        })
    }

    /// Returns false when the app has ended.
    pub fn step(&mut self, fleet: &mut FleetWorld) -> bool {
        let now = fleet.now_us();
        if self.request.is_none() && self.due_at <= now {
            let (pod, action) = (fleet.rng.random_range(0..PODS), self.next_action(fleet));
            transcript::record(now, format_args!("{} at pod {pod}: {action:?}", self.id));
            self.request = Some(RoutedRequest::start(fleet, pod, self.id.clone(), action));
        }
        let Some((pod, Poll::Ready(response))) =
            self.request.as_mut().map(|it| (it.pod, it.poll(fleet)))
        else {
            return true;
        };
        transcript::record(now, format_args!("{} gets {response:?}", self.id));
        (self.request, self.due_at) = (None, now + fleet.rng.random_range(10_000..400_000));
        match response {
            Some((cluster, response)) => self.handle_response(fleet, (cluster, pod), response),
            None => self.safe_claim(now).is_some(),
        }
    }

    fn next_action(&mut self, fleet: &mut FleetWorld) -> Action {
        let (now, rng) = (fleet.now_us(), &mut fleet.rng);
        match &mut self.grant {
            None => Action::Claim(Box::new(ClaimRequest {
                ttl: Duration::from_secs(3),
                wait: Duration::from_millis([0, 100, 300][rng.random_range(0..3)]),
                is_durable: true,
                ..claim_one(PIPELINE_LOCKS[rng.random_range(0..PIPELINE_LOCKS.len())])
            })),
            Some(grant) if grant.work_until <= now => {
                grant.safe_until = now;
                Action::Release
            }
            Some(_) if rng.random_bool(0.5) => Action::Read,
            Some(_) => Action::Renew,
        }
    }

    fn handle_response(
        &mut self,
        fleet: &mut FleetWorld,
        (cluster, pod): (usize, usize),
        response: CallerResponse,
    ) -> bool {
        let now = fleet.now_us();
        let (world, is_safe) = (&fleet.clusters[cluster], self.safe_claim(now).is_some());
        let safe_until = |view: &ClaimView| {
            let until = view
                .safe_until
                .filter(|_| view.state == ClaimState::Granted);
            until.map_or(0, |it| world.pods[pod].simulated_us(it))
        };
        match (response, &mut self.grant) {
            (CallerResponse::Claim(Ok(ClaimAnswer::Granted(view))), _) => {
                let is_reused = self.attempts.iter().any(|it| *it != cluster);
                fleet
                    .coverage
                    .add("ids_reused_at_other_clusters", is_reused.into());
                let work_until = now + fleet.rng.random_range(0..1_500_000);
                self.grant = Some(Grant {
                    cluster,
                    safe_until: safe_until(&view),
                    view,
                    work_until,
                });
                true
            }
            (
                CallerResponse::Claim(Err(
                    ClaimError::Held(_)
                    | ClaimError::WaitTimeout { .. }
                    | ClaimError::Unavailable(Unavailable::Moved { .. }),
                )),
                _,
            ) => {
                self.attempts.push(cluster);
                // While a cluster has yet to undo an attempt, the next one can give two live claims one id (docs/operate/fleets.md).
                self.attempts.len() < ATTEMPTS_MAX
                    && world.pods[pod].manager.pending_give_backs() == 0
            }
            (CallerResponse::View(result) | CallerResponse::Renew(result), Some(grant)) => {
                match result {
                    Ok(view) if !view.state.has_ended() && view.tokens == grant.view.tokens => {
                        grant.safe_until = grant.safe_until.max(safe_until(&view));
                        true
                    }
                    Err(ClaimError::Unavailable(_) | ClaimError::Jeopardy(_)) => is_safe,
                    end => {
                        assert!(
                            !(is_safe && world.clocks_in_bounds),
                            "at {now}: a claim has ended while it was safe: {end:?}"
                        );
                        false
                    }
                }
            }
            (CallerResponse::Release(Ok(ReleaseAnswer::Released)), Some(grant)) => {
                grant.check_release(fleet);
                false
            }
            _ => false,
        }
    }
}

impl Grant {
    fn check_release(&self, fleet: &mut FleetWorld) {
        let Self { cluster, view, .. } = self;
        let status = fleet.clusters[*cluster]
            .newest_table(|it| it.verify_token(&view.locks[0].name, view.tokens[0]));
        assert!(
            status.is_none_or(|it| !it.is_held),
            "at {}: a released claim still holds: {view:?}",
            fleet.now_us()
        );
        fleet
            .coverage
            .add("releases_checked", status.is_some().into());
    }
}
