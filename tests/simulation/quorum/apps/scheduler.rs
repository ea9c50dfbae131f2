//! Starts apps, and runs them in each step.

use rand::RngExt;
use sidelock::sidecar::ids::CallerId;
use sidelock::table::id::ClaimId;

use super::breaker::Breaker;
use super::claimant::Claimant;
use super::context::{App, Context, Interest};
use super::plan::Plan;
use super::reader::Reader;
use super::redis_client::RedisClient;
use super::workload::Workload;
use crate::model::{ClaimNumber, Kind, ModelClaim};
use crate::transcript;
use crate::world::{PODS, World};

/// More apps would only make the queues longer.
const RUNNING_MAX: usize = 60;

#[derive(Default)]
pub struct Apps {
    running: Vec<Box<dyn App>>,
    next_reads: Vec<(usize, Interest)>,
    last_id: u64,
    /// The keys of each pod's responses at the start of the last step.
    last_responses: Vec<Vec<(u64, CallerId)>>,
}

impl Apps {
    pub fn next_id(&mut self) -> ClaimId {
        self.last_id += 1;
        ClaimId::parse(&format!("c{}", self.last_id)).expect("an id")
    }

    pub fn have_ended(&self) -> bool {
        self.running.is_empty()
    }
}

impl World {
    /// An app of a random pod makes a claim of any kind.
    pub fn start_random_app(&mut self, workload: &Workload) {
        let pod = self.rng.random_range(0..PODS);
        if self.apps.running.len() < RUNNING_MAX && self.pods[pod].paused_until <= self.now_us {
            let plan = Plan::random(&mut self.rng, pod, workload);
            self.start_app(pod, plan);
        }
    }

    /// Several tasks of a random pod want the same lock, so that they get it in a turn.
    pub fn start_tasks_on_popular_lock(&mut self) {
        let pod = self.rng.random_range(0..PODS);
        for _ in 0..self.rng.random_range(1..6) {
            if self.apps.running.len() < RUNNING_MAX && self.pods[pod].paused_until <= self.now_us {
                let plan = Plan::on_popular_lock(&mut self.rng);
                self.start_app(pod, plan);
            }
        }
    }

    /// An app of a random pod claims one of the locks that all apps want.
    pub fn start_app_on_hot_locks(&mut self, kind: Kind) {
        let (pod, plan) = (
            self.rng.random_range(0..PODS),
            Plan::on_hot_locks(&mut self.rng, kind),
        );
        self.start_app(pod, plan);
    }

    pub fn start_app(&mut self, pod: usize, plan: Plan) -> ClaimNumber {
        // The clusters of a fleet share their ids.
        let id = format!("{}.{}", self.nodes[0].cluster_id, self.apps.next_id());
        let id = ClaimId::parse(&id).expect("an id");
        let mut claim = ModelClaim::new(self.now_us, &self.pods[pod], id, plan.kind, &plan.request);
        claim.table_version = self
            .newest_table(|it| it.counters().table_version)
            .unwrap_or(0);
        if !self.follows_cluster(pod) {
            claim.unknown_from = 0;
        }
        if self.rng.random_bool(0.5) && self.model.borrow_id(&mut claim) {
            self.coverage.add("equal_ids", 1);
        }
        let number = self.model.add(claim);
        transcript::record(
            self.now_us,
            format_args!("{number:?} at pod {pod}: {plan:?}"),
        );
        let app: Box<dyn App> = match plan.kind {
            Kind::Session | Kind::Durable => {
                Box::new(Claimant::new(&mut self.context(), number, plan))
            }
            Kind::Key => Box::new(RedisClient::new(number, plan)),
        };
        self.apps.running.push(app);
        number
    }

    pub fn start_reader(&mut self, pod: usize, interest: Interest) {
        if self.pods[pod].paused_until <= self.now_us && self.follows_cluster(pod) {
            let reader = Reader::start(&mut self.context(), pod, interest);
            self.apps.running.push(Box::new(reader));
        }
    }

    pub fn start_breaker(&mut self) {
        let pod = self.rng.random_range(0..PODS);
        if self.pods[pod].paused_until <= self.now_us
            && self.follows_cluster(pod)
            && let Some(breaker) = Breaker::start(&mut self.context(), pod)
        {
            self.apps.running.push(Box::new(breaker));
        }
    }

    pub fn run_apps(&mut self) {
        for (pod, interest) in std::mem::take(&mut self.apps.next_reads) {
            self.start_reader(pod, interest);
        }
        // An app can collect responses for apps that have had their turn, and a fleet's apps run after these. Responses that
        // were there before the last step have no caller.
        let older = self
            .pods
            .iter()
            .map(|it| it.responses.keys().copied().collect());
        let older = std::mem::replace(&mut self.apps.last_responses, older.collect());
        let mut running = std::mem::take(&mut self.apps.running);
        let mut context = self.context();
        running.retain_mut(|app| app.step(&mut context));
        self.apps.next_reads = context.next_reads;
        self.apps.running = running;
        for (pod, older) in self.pods.iter_mut().zip(older) {
            pod.responses.retain(|key, _| !older.contains(key));
        }
    }

    fn context(&mut self) -> Context<'_> {
        Context {
            now_us: self.now_us,
            pods: &mut self.pods,
            model: &mut self.model,
            data: &mut self.data,
            answers: &mut self.answers,
            connections: &self.connections,
            rng: &mut self.rng,
            coverage: &mut self.coverage,
            clocks_in_bounds: self.clocks_in_bounds,
            next_reads: Vec::new(),
        }
    }
}
