//! Apps take durable claims, and renew and release them through any sidecar. They rely on the time for which a sidecar
//! promises that the claim is safe.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::Rng;
use rand::rngs::StdRng;
use sidelock::platform::clock::Instant;
use sidelock::sidecar::cluster_client::frame::{CallReply, CallRequest};
use sidelock::sidecar::durable::promises::Promises;
use sidelock::sidecar::ids::CallerId;
use sidelock::sidecar::lock_manager::state::Completion;
use sidelock::sidecar::service::Unavailable;
use sidelock::sidecar::session::safe_deadline::ClockMargin;
use sidelock::table::claim::{ClaimInfo, EndCause, LockRequest, Mode};
use sidelock::table::command::{Acquire, DurableRelease, Take};
use sidelock::table::durable::view::{DurableStage, DurableView};
use sidelock::table::id::{ClaimId, LockName, RenewalNumber, SessionId};
use sidelock::table::reply::DurableReply;
use sidelock::table::team::Team;
use sidelock::wire::convert::durable::DurableRequest;

use crate::random_claims::random_claim;
use crate::world::{PODS, World};

/// What the sidecar of one pod has told apps about durable claims.
#[derive(Debug, Default)]
pub struct DurableClaims {
    promises: Promises,
    /// Requests without a reply.
    sent: BTreeMap<CallerId, SentRequest>,
    counted: BTreeMap<ClaimId, CountedTime>,
}

/// The last answer for a claim, as an app that counts `safe_for_ms` from its request sees it.
#[derive(Debug, Clone, Copy)]
struct CountedTime {
    sent: Instant,
    deadline: Instant,
}

#[derive(Debug, Clone)]
struct SentRequest {
    id: ClaimId,
    at: Instant,
    /// Only of a request that takes the claim.
    attempt: Option<u64>,
}

impl DurableClaims {
    /// Does the same as the lock manager with the reply to a request.
    pub fn receive(
        &mut self,
        now: Instant,
        caller: CallerId,
        reply: Result<CallReply, Unavailable>,
        margin: ClockMargin,
    ) {
        let Some(sent) = self.sent.remove(&caller) else {
            return;
        };
        let Ok(CallReply::Durable(reply)) = reply else {
            return;
        };
        let claim = match *reply {
            DurableReply::Renewed(claim) => claim,
            DurableReply::Found(claim) if Some(claim.attempt) == sent.attempt => claim,
            _without_promise => return,
        };
        let is_held = matches!(claim.stage, DurableStage::Holding { .. });
        if is_held && claim.number > RenewalNumber(0) {
            self.promises.record(&sent.id, claim, sent.at, margin);
            let safe_until = self.promises.last(&sent.id).map_or(now, |it| it.safe_until);
            let counted = CountedTime {
                sent: sent.at,
                deadline: sent.at + safe_until.since(now),
            };
            self.counted.insert(sent.id, counted);
        }
    }

    pub fn is_safe_for_app(&self, id: &ClaimId, now: Instant) -> bool {
        self.counted.get(id).is_some_and(|it| it.deadline > now)
    }

    pub fn has_requests(&self) -> bool {
        !self.sent.is_empty()
    }

    /// The process of the sidecar has ended. Apps go on to rely on its promises.
    pub fn forget_requests(&mut self) {
        self.sent.clear();
    }

    /// The cluster was restored from a backup.
    pub fn forget_promises(&mut self) {
        self.promises = Promises::default();
    }

    fn safe_claim(&self, id: &ClaimId, now: Instant) -> Option<&DurableView> {
        let promise = self.promises.last(id)?;
        (promise.safe_until > now).then_some(&promise.claim)
    }
}

/// The claims that apps know. Each id is used for one claim.
#[derive(Debug, Default)]
pub struct DurableApps {
    /// The first part of each id.
    prefix: String,
    last_id: u64,
    ids: BTreeSet<ClaimId>,
}

impl DurableApps {
    pub fn new(prefix: &str) -> Self {
        Self {
            prefix: prefix.to_owned(),
            ..Self::default()
        }
    }

    fn next_id(&mut self) -> ClaimId {
        self.last_id += 1;
        let id = ClaimId::parse(&format!("{}-{}", self.prefix, self.last_id)).expect("an id");
        self.ids.insert(id.clone());
        id
    }

    fn random_id(&self, rng: &mut StdRng) -> Option<ClaimId> {
        let which = rng.random_range(0..self.ids.len().max(1));
        self.ids.iter().nth(which).cloned()
    }
}

fn take(rng: &mut StdRng, id: &ClaimId) -> Take {
    let request = random_claim(rng);
    Take {
        session: SessionId(0), // the node knows it
        attempt: rng.random(),
        fingerprint: 1,
        acquire: Acquire {
            info: ClaimInfo::new(id.clone()),
            locks: request.locks,
            wait: rng.random_bool(0.5),
            metadata: BTreeMap::new(),
            value: None,
        },
        ttl_ms: rng.random_range(500..4_000),
        min_hold_ms: [0, 0, 1_000][rng.random_range(0..3)],
        hold_max_ms: None,
    }
}

fn release(id: ClaimId, attempt: Option<u64>) -> DurableRequest {
    DurableRequest::Release(DurableRelease {
        team: Team::default(),
        id,
        attempt,
        cause: EndCause::Released,
        is_unused: false,
    })
}

impl World {
    /// An app of a random pod takes, renews or releases a durable claim, or leaves without waiting for the reply.
    pub fn request_durable_claim(&mut self) {
        let pod = self.rng.random_range(0..PODS);
        if self.pods[pod].paused_until > self.now_us {
            return;
        }
        let known = self.durable_apps.random_id(&mut self.rng);
        match (self.rng.random_range(0..10), known) {
            (0..=4, Some(id)) => {
                let renew = DurableRequest::Renew {
                    id: id.clone(),
                    ttl_ms: [0, 500, 4_000][self.rng.random_range(0..3)],
                    value: None,
                    is_confirmation: false,
                };
                self.send_durable(pod, id, None, renew);
            }
            (5, Some(id)) => {
                // From now on, no app relies on the claim.
                self.durable_apps.ids.remove(&id);
                self.send_durable(pod, id.clone(), None, release(id, None));
            }
            (6, _) => self.leave(pod),
            _ => {
                let id = self.durable_apps.next_id();
                let take = take(&mut self.rng, &id);
                let attempt = Some(take.attempt);
                self.send_durable(pod, id, attempt, DurableRequest::Take(Box::new(take)));
            }
        }
    }

    /// An app takes a lock that nobody else wants.
    pub fn take_own_lock(&mut self, pod: usize, name: &str, ttl_ms: u32) -> ClaimId {
        let id = self.durable_apps.next_id();
        let mut take = take(&mut self.rng, &id);
        take.acquire.locks = vec![LockRequest {
            name: LockName::parse(name).expect("a name"),
            mode: Mode::Exclusive,
        }];
        (take.ttl_ms, take.min_hold_ms) = (ttl_ms, 0);
        let attempt = Some(take.attempt);
        self.send_durable(
            pod,
            id.clone(),
            attempt,
            DurableRequest::Take(Box::new(take)),
        );
        id
    }

    /// Renews a claim if the request of its last promise is older than `interval`.
    pub fn renew_if_due(&mut self, pod: usize, id: &ClaimId, interval: Duration) {
        let now = self.pods[pod].clock(self.now_us);
        let last = self.pods[pod].durable_claims.counted.get(id);
        if last.is_none_or(|it| it.sent + interval <= now) {
            let renew = DurableRequest::Renew {
                id: id.clone(),
                ttl_ms: 0,
                value: None,
                is_confirmation: false,
            };
            self.send_durable(pod, id.clone(), None, renew);
        }
    }

    /// The app of a request for a claim does not wait any longer, so its sidecar gives the claim back.
    fn leave(&mut self, pod: usize) {
        let sent = &mut self.pods[pod].durable_claims.sent;
        let taking = sent.iter().find(|(_, sent)| sent.attempt.is_some());
        let taking = taking.map(|(caller, sent)| (*caller, sent.clone()));
        if let Some((caller, request)) = taking {
            sent.remove(&caller);
            let give_back = release(request.id.clone(), request.attempt);
            self.send_durable(pod, request.id, None, give_back);
        }
    }

    fn send_durable(
        &mut self,
        pod: usize,
        id: ClaimId,
        attempt: Option<u64>,
        request: DurableRequest,
    ) {
        let pod = &mut self.pods[pod];
        let at = pod.clock(self.now_us);
        pod.manager.advance(at);
        let request = CallRequest::Durable(request);
        let reply = pod.manager.call(at, request);
        if let Completion::Pending(caller) = reply {
            let sent = SentRequest { id, at, attempt };
            pod.durable_claims.sent.insert(caller, sent);
        }
        pod.check_and_save(at);
    }

    /// The claims that are safe now according to any sidecar.
    pub fn safe_durable_claims(&self) -> BTreeMap<ClaimId, DurableView> {
        let mut safe = BTreeMap::new();
        for id in &self.durable_apps.ids {
            let mut claims = self.pods.iter().filter_map(|pod| {
                let now = pod.clock(self.now_us);
                pod.durable_claims.safe_claim(id, now)
            });
            if let Some(claim) = claims.next() {
                safe.insert(id.clone(), claim.clone());
            }
        }
        safe
    }
}
