//! Runs actions on real clusters, and describes the answers without what may differ.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use sidelock::queries::history::GetHistory;
use sidelock::queries::locks::ListLocks;
use sidelock::queries::token::VerifyToken;
use sidelock::sidecar::fleet::router::FleetSidecar;
use sidelock::sidecar::service::{
    ClaimAnswer, ClaimError, ClaimRequest, ClaimState, ClaimView, ClusterScope, Consistency,
    ReleaseMode, Sidecar, TraceContext, TypedRead,
};
use sidelock::table::id::{ClaimId, LockName, OwnerId};
use sidelock_testkit::cluster::claims::{exclusive, id};
use sidelock_testkit::cluster::http;
use sidelock_testkit::cluster::test_cluster::TestCluster;
use sidelock_testkit::cluster::wait::in_time;

use super::actions::{Action, FOREVER, KnownClaim, PODS, TAGS};
use crate::{fleet_command, patient_sidecar};

const CLUSTERS: [&str; 2] = ["main", "second"];

pub struct Deployment {
    /// Sidecars and operators know only the first one.
    clusters: Vec<TestCluster>,
    pods: Vec<Arc<FleetSidecar>>,
    /// The cluster of each tag.
    places: [usize; TAGS.len()],
    pub claims: Vec<KnownClaim>,
}

impl Deployment {
    pub async fn start(cluster_count: usize) -> Self {
        let clusters = futures::future::join_all(
            (0..cluster_count).map(|_| TestCluster::of(1).start_in_process()),
        )
        .await;
        let pods =
            (0..PODS).map(|pod| patient_sidecar(&clusters[0], &format!("pod-{pod}"), FOREVER));
        let this = Self {
            pods: pods.collect(),
            clusters,
            places: [0; TAGS.len()],
            claims: Vec::new(),
        };
        for pod in &this.pods {
            in_time(pod.policies()).await.expect("there is a leader");
        }
        let consent = json!({ "validators": ["pod-*"], "needed": 2, "within_ms": 600_000 });
        this.operate(
            Method::PUT,
            "policies/prod%2F",
            Some(json!({ "consent": consent })),
        )
        .await;
        if let [main, second] = &this.clusters[..] {
            let added =
                fleet_command(main, &["add", &format!("second={}", second.place(1).http)]).await;
            assert!(added.status.success(), "{added:?}");
        }
        this
    }

    /// A slot moves unless it has a live claim.
    pub async fn try_move(&mut self, tag: usize) -> &'static str {
        let mut live = self.claims.iter().filter(|it| it.is_live);
        let is_busy = live.any(|it| it.request.locks[0].name.as_str().contains(TAGS[tag]));
        let (to, max_closed) = (1 - self.places[tag], if is_busy { "20ms" } else { "20s" });
        let arguments = [
            "move",
            TAGS[tag],
            "--to",
            CLUSTERS[to],
            "--max-closed",
            max_closed,
        ];
        let output = fleet_command(&self.clusters[0], &arguments).await;
        assert_eq!(output.status.code(), Some(is_busy.into()), "{output:?}");
        if is_busy {
            return "busy";
        }
        self.places[tag] = to;
        "moved"
    }

    pub async fn run(&mut self, action: &Action) -> String {
        in_time(self.answer(action))
            .await
            .unwrap_or_else(|error| match error {
                ClaimError::Unavailable(error) => panic!("{action:?}: {error}"),
                ClaimError::Ended(claim) => format!("Ended as {:?}", claim.state),
                error => format!("{}: {error}", variant(&error)),
            })
    }

    async fn answer(&mut self, action: &Action) -> Result<String, ClaimError> {
        Ok(match *action {
            Action::Claim { pod, ref request } => self.new_claim(pod, request).await?,
            Action::ReuseId {
                pod,
                claim,
                ref request,
            } => self.claim(pod, claim, request).await?,
            Action::Read { pod, claim } => describe(&self.read(pod, claim).await?),
            Action::Renew { pod, claim } => {
                describe(&self.pods[pod].renew(&claim_id(claim), None, None).await?)
            }
            Action::Release { pod, claim } => variant(
                &self.pods[pod]
                    .release(&claim_id(claim), ReleaseMode::Sync)
                    .await?,
            ),
            Action::Verify { pod, claim } => {
                let claim = &self.claims[claim];
                let (lock, token) = (
                    &claim.request.locks[0].name,
                    claim.token.expect("it was granted"),
                );
                self.pods[pod]
                    .read(
                        VerifyToken {
                            name: lock.clone(),
                            token,
                        },
                        Consistency::Linearizable,
                    )
                    .await?
                    .value
                    .is_held
                    .to_string()
            }
            Action::Vote { pod, approves } => self.vote(pod, approves).await?,
            Action::History { pod, ref lock } => self.history(pod, lock).await?,
            Action::Break { pod, ref lock } => variant(
                &self.pods[pod]
                    .break_lock(lock, "stuck".into(), true)
                    .await?,
            ),
            Action::LimitWaiters(max) => {
                self.operate(
                    Method::PUT,
                    "policies/app%2F",
                    Some(json!({ "max_waiters": max })),
                )
                .await
            }
            Action::Maintenance { pod, ref lock } => {
                let closure = json!({ "prefix": "app/", "reason": "maintenance" });
                self.operate(Method::POST, "closures", Some(closure)).await;
                let answer = self.new_claim(pod, &exclusive(lock.as_str())).await;
                self.operate(Method::DELETE, "closures/app%2F", None).await;
                answer?
            }
        })
    }

    /// Waits until the sidecars have received all events. Describes the locks, and the claims that were live.
    pub async fn settle(&mut self) -> Vec<String> {
        in_time(async {
            loop {
                if let Some(state) = self.settled_state().await {
                    return state;
                }
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        })
        .await
    }

    async fn settled_state(&mut self) -> Option<Vec<String>> {
        let query = ListLocks {
            limit: 100,
            ..ListLocks::default()
        };
        let locks = self.pods[0]
            .read(query, Consistency::Linearizable)
            .await
            .expect("a list")
            .value
            .items;
        let (mut state, mut holding, mut waiting) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
        for lock in &locks {
            let holders: BTreeSet<_> = lock.holders.iter().map(|it| &it.info.owner).collect();
            let queue: Vec<_> = lock.queue.iter().map(|it| &it.info.owner).collect();
            state.push(format!("{}: {holders:?}, then {queue:?}", lock.name));
            holding.extend(holders);
            waiting.extend(queue);
        }
        let mut views = Vec::new();
        for (number, claim) in self.claims.iter().enumerate().filter(|(_, it)| it.is_live) {
            let view = self.read(claim.pod, number).await.expect("it was live");
            let is_queued = view.state == ClaimState::Queued && view.consents.is_none();
            let is_granted = view.state == ClaimState::Granted;
            if is_granted != holding.contains(&view.owner)
                || is_queued != waiting.contains(&view.owner)
                || is_granted && view.leave_notice.is_some()
            {
                return None;
            }
            views.push((number, view));
        }
        for (number, view) in views {
            let claim = &mut self.claims[number];
            claim.is_live = !view.state.has_ended();
            claim.token = claim.token.or(view.tokens.first().copied());
            state.push(describe(&view));
        }
        Some(state)
    }

    async fn new_claim(
        &mut self,
        pod: usize,
        request: &ClaimRequest,
    ) -> Result<String, ClaimError> {
        let answer = self.claim(pod, self.claims.len(), request).await;
        self.claims.push(KnownClaim {
            pod,
            request: request.clone(),
            is_live: answer.is_ok(),
            token: None,
        });
        answer
    }

    async fn claim(
        &self,
        pod: usize,
        number: usize,
        request: &ClaimRequest,
    ) -> Result<String, ClaimError> {
        // Lists show the owner, but not the id of a durable claim.
        let request = ClaimRequest {
            owner: Some(OwnerId::of(&id(&format!("owner-{number}")))),
            ..request.clone()
        };
        let answer = self.pods[pod]
            .claim(claim_id(number), request, TraceContext::default())
            .await?;
        let (ClaimAnswer::Granted(view)
        | ClaimAnswer::AlreadyGranted(view)
        | ClaimAnswer::Queued(view)) = &answer;
        Ok(format!("{}: {}", variant(&answer), describe(view)))
    }

    async fn read(&self, pod: usize, number: usize) -> Result<ClaimView, ClaimError> {
        self.pods[pod]
            .claim_view(&claim_id(number), None, Duration::ZERO)
            .await
    }

    async fn vote(&self, pod: usize, approves: bool) -> Result<String, ClaimError> {
        let pending = self.pods[pod].consents(Consistency::Linearizable);
        let pending = pending.await?.value;
        let Some(first) = pending.iter().min_by_key(|it| &it.take.acquire.info.owner) else {
            return Ok("nothing to decide".to_owned());
        };
        let reply = self.pods[pod]
            .vote(first.take.id(), approves, "tested".into())
            .await?;
        Ok(format!("{reply:?}, one of {}", pending.len()))
    }

    /// Arrivals and grants. Moves add requests to leave, and a break ends holders in the order of their sessions.
    async fn history(&self, pod: usize, lock: &LockName) -> Result<String, ClaimError> {
        let page = self.pods[pod]
            .read(
                GetHistory {
                    name: lock.clone(),
                    before: None,
                    limit: 1_000,
                },
                Consistency::Available,
            )
            .await?
            .value;
        let records = page
            .records
            .iter()
            .map(|it| (variant(&it.record.event), &it.record.info.owner));
        let records: Vec<_> = records
            .filter(|(event, _)| event == "Granted" || event == "Queued")
            .collect();
        Ok(format!("{records:?}"))
    }

    async fn operate(&self, method: Method, path: &str, body: Option<Value>) -> String {
        let url = format!("http://{}/v1/{path}", self.clusters[0].place(1).http);
        let mut request = http::client().request(method, url);
        if let Some(body) = body {
            request = request.json(&body);
        }
        let response = request.send().await.expect("an answer");
        let status = response.status();
        assert!(status.is_success(), "{path}: {:?}", response.text().await);
        status.to_string()
    }
}

fn claim_id(number: usize) -> ClaimId {
    id(&format!("differential-claim-{number}"))
}

fn describe(claim: &ClaimView) -> String {
    let ClaimView {
        state,
        reason,
        owner,
        locks,
        consents,
        ..
    } = claim;
    format!("{state:?} {reason:?} {owner:?} {locks:?} {consents:?}")
}

/// The name of an enum's variant.
fn variant(value: &impl std::fmt::Debug) -> String {
    let text = format!("{value:?}");
    text.chars().take_while(char::is_ascii_alphabetic).collect()
}
