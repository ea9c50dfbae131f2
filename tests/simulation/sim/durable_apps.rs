//! Apps with durable claims, and Redis clients. They use any sidecar, repeat requests, and leave at any moment.
//!
//! A claim must hold for as long as any answer has promised. A grant that has reached no app must be undone, unless it is a key.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use rand::seq::IteratorRandom;
use sidelock_platform::clock::Instant;
use sidelock_sidecar::ids::CallerId;
use sidelock_sidecar::lock_manager::calls::transactions::shown_key_id;
use sidelock_sidecar::lock_manager::state::{CallerResponse, Completion};
use sidelock_sidecar::service::{ClaimAnswer, ClaimError, ClaimRequest, ClaimView};
use sidelock_sidecar::session::safe_deadline::safe_deadline;
use sidelock_table::claim::{ClaimInfo, Mode};
use sidelock_table::command::{Acquire, Change, Compare, Take, Transaction};
use sidelock_table::durable::view::{DurableStage, DurableView};
use sidelock_table::id::{ClaimId, Revision, SessionId};
use sidelock_table::team::TeamClaimId;

use crate::random_claims::random_claim;
use crate::world::{PODS, World};

/// The second half of each id, which nobody else may see.
const SECRET: &str = "secret";

#[derive(Default)]
pub struct DurableApps {
    pub is_enabled: bool,
    /// The claims that apps have requested and not released.
    claims: BTreeMap<ClaimId, AppClaim>,
    /// Calls without a response, by pod and caller, with the time of their start.
    calls: BTreeMap<(usize, CallerId), (ClaimId, Instant)>,
    /// Until when each pod has promised a claim, by its own clock.
    promised: BTreeMap<(ClaimId, usize), Instant>,
    /// Claims whose app has learnt of a grant, or has asked to wait without a connection.
    known: BTreeSet<ClaimId>,
    /// Claims for which an app has sent a renewal, whether or not it got a response.
    renewed: BTreeSet<ClaimId>,
    pub grants: u64,
    pub keys: u64,
    pub give_backs: u64,
    pub unknown_outcomes: u64,
    pub inherited_give_backs: u64,
}

#[derive(Clone)]
struct AppClaim {
    pod: usize,
    request: ClaimRequest,
    is_key: bool,
}

impl World {
    pub fn act_durably(&mut self, pod: usize) {
        let chosen = self.durable.claims.iter().choose(&mut self.rng);
        let chosen = chosen.map(|(id, claim)| (id.clone(), claim.clone()));
        let now = self.clock(pod);
        match (self.rng.random_range(0..12), chosen) {
            (0..3, _) | (_, None) => self.take_durably(pod),
            (3, _) => self.leave(pod),
            (4..8, Some((id, claim))) => self.release_durably(pod, &id, &claim),
            (_, Some((id, claim))) if claim.is_key => {
                let ttl_ms = claim.request.ttl.as_millis() as u32;
                self.change_key(
                    pod,
                    &id,
                    &claim,
                    Change::Renew {
                        id: id.clone(),
                        ttl_ms,
                    },
                );
            }
            (8..11, Some((id, claim))) if claim.pod == pod => self.put(pod, &id, claim.request),
            (8..10, Some((id, _))) => {
                self.durable.renewed.insert(id.clone());
                let ttl = [None, Some(900), Some(5_000)][self.rng.random_range(0..3)];
                let ttl = ttl.map(Duration::from_millis);
                let call = self.pods[pod].manager.renew_by_id(now, &id, ttl, None);
                self.await_response(pod, &id, call);
            }
            (_, Some((id, _))) => {
                let call = self.pods[pod]
                    .manager
                    .poll_claim(now, &id, None, Duration::ZERO);
                self.await_response(pod, &id, call);
            }
        }
        self.save_records(pod);
    }

    fn take_durably(&mut self, pod: usize) {
        self.next_claim += 1;
        let id = ClaimId::parse(&format!("d{:07}-{SECRET}", self.next_claim)).expect("an id");
        let mut request = ClaimRequest {
            ttl: Duration::from_millis([800, 4_000, 3_600_000][self.rng.random_range(0..3)]),
            is_durable: true,
            ..random_claim(&mut self.rng)
        };
        let is_key = self.rng.random_range(0..3) == 0;
        if is_key {
            request.locks.truncate(1);
            request.locks[0].mode = Mode::Exclusive;
        } else if request.queue {
            self.durable.known.insert(id.clone());
        }
        let claim = AppClaim {
            pod,
            request,
            is_key,
        };
        self.durable.claims.insert(id.clone(), claim.clone());
        if !is_key {
            return self.put(pod, &id, claim.request);
        }
        let take = Take {
            session: SessionId(0),
            attempt: self.rng.random(),
            fingerprint: 0,
            acquire: Acquire {
                info: ClaimInfo::new(id.clone()),
                locks: claim.request.locks.clone(),
                wait: false,
                metadata: BTreeMap::new(),
                value: Some("v".into()),
                accepts_turn: false,
            },
            ttl_ms: claim.request.ttl.as_millis() as u32,
            min_hold_ms: 0,
            hold_max_ms: None,
        };
        self.change_key(pod, &id, &claim, Change::Take(Box::new(take)));
    }

    fn put(&mut self, pod: usize, id: &ClaimId, request: ClaimRequest) {
        let now = self.clock(pod);
        let call = self.pods[pod]
            .manager
            .claim(now, id.clone(), request, Arc::from(""));
        self.await_response(pod, id, call);
    }

    /// A client changes only a key that it has got.
    fn change_key(&mut self, pod: usize, id: &ClaimId, claim: &AppClaim, change: Change) {
        let lock = claim.request.locks[0].name.clone();
        let version = match change {
            Change::Take(_) => Revision(0),
            _ if self.durable.known.contains(id) => self.table.key_view(&lock).version,
            _ => return,
        };
        let transaction = Transaction {
            session: SessionId(0),
            attempt: self.rng.random(),
            compares: vec![Compare::new(lock, version)],
            changes: vec![change],
        };
        let now = self.clock(pod);
        let call = self.pods[pod]
            .manager
            .transact(now, transaction, Default::default());
        self.await_response(pod, id, call);
    }

    /// An app that knows of no grant often just forgets its claim.
    fn release_durably(&mut self, pod: usize, id: &ClaimId, claim: &AppClaim) {
        let is_known = self.durable.known.contains(id);
        if !is_known && self.durable.calls.values().any(|(of, _)| of == id) && claim.is_key {
            return;
        }
        self.durable.promised.retain(|(of, _), _| of != id);
        self.durable.claims.remove(id);
        if claim.is_key {
            self.change_key(pod, id, claim, Change::Release { id: id.clone() });
        } else if is_known || self.rng.random_bool(0.3) {
            let now = self.clock(pod);
            self.pods[pod].manager.release_by_id(now, id, false);
        }
    }

    /// Apps repeat releases until their claims have ended, and release what they are granted after they have lost interest.
    pub fn release_leftovers(&mut self, pod: usize) {
        let leases = self
            .table
            .lease_timers()
            .filter_map(|(claim, _)| self.table.lease(claim));
        // Keys are not given back, and neither are claims that an app has renewed (rule D5).
        let apps = &self.durable;
        let leases = leases.filter(|it| {
            apps.known.contains(&it.id.id) || apps.renewed.contains(&it.id.id) || it.is_key
        });
        let leftovers = leases.filter(|it| !self.durable.claims.contains_key(&it.id.id));
        let now = self.clock(pod);
        for id in leftovers
            .map(|lease| lease.id.id.clone())
            .collect::<Vec<_>>()
        {
            self.pods[pod].manager.release_by_id(now, &id, false);
        }
    }

    /// From now on, no app relies on a claim.
    pub fn stop_durable_apps(&mut self) {
        self.durable.claims.clear();
        self.durable.promised.clear();
    }

    fn leave(&mut self, pod: usize) {
        let calls = self.durable.calls.keys().filter(|(of, _)| *of == pod);
        let Some(call) = calls.copied().choose(&mut self.rng) else {
            return;
        };
        self.deliver_responses(pod);
        if let Some((id, _)) = self.durable.calls.remove(&call) {
            let now = self.clock(pod);
            self.pods[pod].manager.cancel_caller(now, call.1, Some(&id));
        }
    }

    /// The process of a sidecar has ended, and with it the connections of its apps.
    pub fn drop_durable_calls(&mut self, pod: usize) {
        self.durable.calls.retain(|(of, _), _| *of != pod);
        self.durable.inherited_give_backs += self.pods[pod].manager.pending_give_backs();
    }

    fn await_response<T>(&mut self, pod: usize, id: &ClaimId, call: Completion<T>) {
        if let Completion::Pending(caller) = call {
            let now = self.clock(pod);
            self.durable.calls.insert((pod, caller), (id.clone(), now));
        }
    }

    pub fn receive_durable_response(
        &mut self,
        pod: usize,
        caller: CallerId,
        response: CallerResponse,
    ) {
        let Some((id, sent)) = self.durable.calls.remove(&(pod, caller)) else {
            return;
        };
        let now = self.clock(pod);
        let is_grant = matches!(
            response,
            CallerResponse::Claim(Ok(ClaimAnswer::Granted(_))) | CallerResponse::Keys(_)
        );
        if is_grant && self.rng.random_range(0..8) == 0 {
            return self.pods[pod].manager.discard_response(now, &response);
        }
        match response {
            CallerResponse::Claim(Ok(answer)) => {
                if let Ok(ClaimAnswer::Granted(view) | ClaimAnswer::AlreadyGranted(view)) =
                    self.pods[pod].manager.confirm_grant(now, answer)
                {
                    self.durable.grants += 1;
                    self.learn(pod, &view);
                }
            }
            CallerResponse::View(Ok(view)) | CallerResponse::Renew(Ok(view)) => {
                self.learn(pod, &view)
            }
            CallerResponse::Keys(Ok(reply)) if reply.is_applied => {
                let holder = reply.keys[0].holder.as_ref();
                if let Some(holder) = holder.filter(|it| it.id.as_ref() == Some(&id)) {
                    let ttl = Duration::from_millis(holder.left_ms.into());
                    let until = safe_deadline(sent, ttl, self.pods[pod].config.clock_margin);
                    self.durable.keys += 1;
                    if let Some(view) = self
                        .table
                        .durable_view(&TeamClaimId::without_team(&id))
                        .filter(|it| it.number.0 == 1)
                    {
                        assert_eq!(shown_key_id(&id, &reply.keys[0]), view.claim.info.claim_id);
                    }
                    self.rely(pod, id, until);
                }
            }
            CallerResponse::Claim(Err(ClaimError::Unavailable(error))) => {
                self.durable.unknown_outcomes += u64::from(error.may_have_effect());
            }
            _ => {}
        }
    }

    fn learn(&mut self, pod: usize, view: &ClaimView) {
        if let Some(until) = view.safe_until {
            self.rely(pod, view.claim_id.clone(), until);
        }
    }

    fn rely(&mut self, pod: usize, id: ClaimId, until: Instant) {
        self.durable.known.insert(id.clone());
        if self.durable.claims.contains_key(&id) {
            let promised = self.durable.promised.entry((id, pod)).or_insert(until);
            *promised = until.max(*promised);
        }
    }

    /// The claims on which apps rely now. Panics if one of them does not hold.
    pub fn safe_durable_claims(&self) -> BTreeMap<ClaimId, DurableView> {
        let safe = self
            .durable
            .promised
            .iter()
            .filter(|((_, pod), until)| self.clock(*pod) < **until);
        let views = safe.map(|((id, pod), _)| {
            match self.table.durable_view(&TeamClaimId::without_team(id)) {
                Some(view) if matches!(view.stage, DurableStage::Holding { .. }) => {
                    (id.clone(), view)
                }
                other => panic!(
                    "at {}: pod {pod} has promised {id}, which is {other:?}",
                    self.now
                ),
            }
        });
        views.collect()
    }

    /// Lists and telemetry never have the whole id of a durable claim.
    pub fn check_secrets(&mut self) {
        for pod in 0..PODS {
            let now = self.clock(pod);
            let manager = &mut self.pods[pod].manager;
            manager.enable_telemetry();
            let shown = (
                manager.list_claims(now, 3, Some("d")),
                manager.take_telemetry_events(),
            );
            assert!(!format!("{shown:?}").contains(SECRET), "{shown:#?}");
        }
    }
}
