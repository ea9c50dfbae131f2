//! The state of a simulated fleet, one step of it, and the checks after each step.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use sidelock::sidecar::fleet::placement_map::PlacementMap;
use sidelock::sidecar::service::ClaimState;
use sidelock::table::Table;
use sidelock::table::command::Command;
use sidelock::table::fleet::hash_slot::HashSlot;
use sidelock::table::id::LockName;
use sidelock::table::version;

use super::operator::Operator;
use super::operator_network::{OperatorNetwork, Request};
use super::pipeline::{PIPELINE_LOCKS, Pipeline};
use super::pods::claim_one;
use crate::coverage::Coverage;
use crate::guarded_data::GuardedData;
use crate::invariants::belief::Beliefs;
use crate::model::Kind;
use crate::random_claims::LOCKS;
use crate::world::{PODS, STEP_US, World};

/// Durations in microseconds.
const FAULT_PHASE_US: u64 = 20_000_000;
const FAULT_INTERVAL_US: u64 = 2_500_000;
const MOVE_INTERVAL_US: u64 = 500_000;
const DURABLE_APP_INTERVAL_US: u64 = 700_000;
const PIPELINE_INTERVAL_US: u64 = 300_000;
const INTERRUPTION_INTERVAL_US: u64 = 4_000_000;
const SETTLE_TIMEOUT_US: u64 = 180_000_000;
const OUTAGE_US: u64 = 6_000_000;

/// What an operator does. `None` in the end: the attempt has failed.
type Task = Pin<Box<dyn Future<Output = Option<()>>>>;

pub struct FleetWorld {
    pub clusters: Vec<World>,
    /// What the sidecar of each pod knows.
    pub placements: Vec<PlacementMap>,
    data: GuardedData,
    pub rng: StdRng,
    pub coverage: Coverage,
    network: OperatorNetwork,
    /// Requests of operators by delivery time and number.
    requests: BTreeMap<(u64, u64), Request>,
    request_count: u64,
    tasks: Vec<Task>,
    /// The id of each cluster when it last served its slots.
    served_ids: Vec<String>,
    /// The cluster that an operator brings back.
    bringing_back: Option<(usize, Task)>,
    beliefs: Beliefs,
    pipelines: Vec<Pipeline>,
}

impl FleetWorld {
    /// A fleet of two or three clusters. The first one serves all slots.
    pub fn new(seed: u64) -> Self {
        let count = if seed % 3 == 2 { 3 } else { 2 };
        let clusters = (0..count).map(|cluster: usize| {
            // The same clocks are in bounds in all clusters.
            let seed = seed + ((cluster as u64) << 32);
            World::new(&format!("c{cluster}"), 3, seed)
        });
        let clusters: Vec<World> = clusters.collect();
        let served_ids = clusters.iter().map(|it| it.nodes[0].cluster_id.clone());
        let mut fleet = Self {
            served_ids: served_ids.collect(),
            clusters,
            placements: vec![PlacementMap::default(); PODS],
            data: GuardedData::default(),
            rng: StdRng::seed_from_u64(!seed),
            coverage: Coverage::default(),
            network: OperatorNetwork::default(),
            requests: BTreeMap::new(),
            request_count: 0,
            tasks: Vec::new(),
            bringing_back: None,
            beliefs: Beliefs::default(),
            pipelines: Vec::new(),
        };
        fleet.share_clocks();
        fleet.form();
        fleet
    }

    pub fn now_us(&self) -> u64 {
        self.clusters[0].now_us
    }

    fn form(&mut self) {
        for world in &mut self.clusters {
            world.form_cluster();
            for node in world.nodes.iter().filter(|node| node.serves()) {
                node.spawn_request(async |group| {
                    let command = Command::SetTableVersion(version::NEWEST);
                    group.propose(vec![command]).await.ok();
                });
            }
        }
        let latest = self.clusters.iter().map(|it| it.now_us).max();
        for world in &mut self.clusters {
            while Some(world.now_us) < latest {
                world.step();
            }
        }
        self.tasks.push(Box::pin(self.operator().form_fleet()));
        while !self.tasks.is_empty() {
            self.step();
        }
        for (to, lock) in PIPELINE_LOCKS
            .iter()
            .enumerate()
            .take(self.clusters.len())
            .skip(1)
        {
            self.tasks.push(Box::pin(self.operator().move_slot(
                HashSlot::of(lock),
                to,
                3_000,
            )));
        }
        // Earlier backups do not know the fleet.
        self.forget_backups();
    }

    fn operator(&self) -> Operator {
        Operator {
            network: self.network.clone(),
            clusters: self.clusters.len(),
        }
    }

    fn forget_backups(&mut self) {
        for world in &mut self.clusters {
            world.restores.forget_backup();
        }
    }

    /// Moves slots under faults, and checks everything.
    pub fn run(&mut self) {
        let end = self.now_us() + FAULT_PHASE_US;
        while self.now_us() < end {
            for _ in 0..self.rng.random_range(0..3) {
                self.claim_or_release();
            }
            for cluster in 0..self.clusters.len() {
                if self.is_due(FAULT_INTERVAL_US) {
                    self.clusters[cluster].inject_fault();
                    if self.restored_cluster().is_some() {
                        self.forget_backups();
                    }
                }
                if self.is_due(DURABLE_APP_INTERVAL_US) {
                    let kind = [Kind::Durable, Kind::Key][self.rng.random_range(0..2)];
                    self.clusters[cluster].start_app_on_hot_locks(kind);
                }
                self.clusters[cluster].write_backup();
                let restores = &mut self.clusters[cluster].restores;
                restores.forget_backup_without_fleet();
            }
            if self.is_due(PIPELINE_INTERVAL_US) {
                self.pipelines
                    .push(Pipeline::new(self.clusters[0].apps.next_id()));
            }
            if self.is_due(MOVE_INTERVAL_US) {
                self.start_move();
            }
            if !self.tasks.is_empty() && self.is_due(INTERRUPTION_INTERVAL_US) {
                let interrupted = self.rng.random_range(0..self.tasks.len());
                drop(self.tasks.swap_remove(interrupted));
                self.coverage.add("moves_interrupted", 1);
            }
            self.restart_nodes();
            self.step();
        }
        self.settle();
        self.check_isolation();
        for world in &mut self.clusters {
            world.check_recovery();
        }
    }

    fn is_due(&mut self, interval_us: u64) -> bool {
        self.rng.random_range(0..interval_us / STEP_US) == 0
    }

    fn restart_nodes(&mut self) {
        for world in &mut self.clusters {
            world.restart_nodes();
        }
    }

    fn start_move(&mut self) {
        // Some slots move more often than others, so that operators get in each other's way.
        let count = self.rng.random_range(1..=LOCKS.len());
        let lock = LOCKS[self.rng.random_range(0..count)];
        let to = self.rng.random_range(0..self.clusters.len());
        let max_closed_ms = self.rng.random_range(100..200_u32) << self.rng.random_range(0..5_u32);
        let moving = self
            .operator()
            .move_slot(HashSlot::of(lock), to, max_closed_ms);
        self.tasks.push(Box::pin(moving));
    }

    /// Advances all clusters by five milliseconds.
    fn step(&mut self) {
        self.run_operators();
        for world in &mut self.clusters {
            world.step();
        }
        self.follow_moves();
        self.run_pipelines();
        self.check_invariants();
    }

    /// A restore from a backup ends claims early, and brings old ones back.
    fn run_pipelines(&mut self) {
        let mut pipelines = std::mem::take(&mut self.pipelines);
        if !self.has_quarantine() {
            pipelines.retain_mut(|it| it.step(self));
            self.pipelines = pipelines;
        }
    }

    fn has_quarantine(&self) -> bool {
        self.clusters
            .iter()
            .any(|it| it.restores.is_in_quarantine(it.now_us))
    }

    fn run_operators(&mut self) {
        let now = self.now_us();
        self.network.set_time(now);
        self.bring_back_restored();
        let context = &mut Context::from_waker(Waker::noop());
        let mut done = 0;
        self.tasks
            .retain_mut(|task| match task.as_mut().poll(context) {
                Poll::Pending => true,
                Poll::Ready(result) => {
                    done += u64::from(result.is_some());
                    false
                }
            });
        self.coverage.add("moves", done);
        for request in self.network.take() {
            let delay = match self.rng.random_range(0..10) {
                0 => self.rng.random_range(0..6_000_000),
                _ => self.rng.random_range(500..20_000),
            };
            self.request_count += 1;
            self.requests
                .insert((now + delay, self.request_count), request);
        }
        while let Some(entry) = self.requests.first_entry()
            && entry.key().0 <= now
        {
            let request = entry.remove();
            let cluster = request.cluster;
            request.deliver(&self.clusters[cluster]);
        }
    }

    /// A cluster that was restored from a backup and serves no slots yet.
    fn restored_cluster(&self) -> Option<usize> {
        let ids = self.clusters.iter().map(|it| &it.nodes[0].cluster_id);
        ids.zip(&self.served_ids)
            .position(|(id, served)| id != served)
    }

    /// Operators know when they have restored a cluster. Until it is back, they restore no other one.
    fn bring_back_restored(&mut self) {
        let Some(restored) = self.restored_cluster() else {
            return;
        };
        self.forget_backups();
        let operator = self.operator();
        let (cluster, task) = self
            .bringing_back
            .get_or_insert_with(|| (restored, Box::pin(operator.bring_back(restored))));
        if let Poll::Ready(result) = task.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            if result.is_some() {
                let id = &self.clusters[*cluster].nodes[0].cluster_id;
                self.served_ids[*cluster].clone_from(id);
                self.coverage.add("clusters_brought_back", 1);
            }
            self.bringing_back = None;
        }
    }

    fn check_invariants(&mut self) {
        let now = self.now_us();
        let managers = self
            .clusters
            .iter()
            .enumerate()
            .flat_map(|(cluster, world)| {
                let pods = world.pods.iter();
                pods.map(move |pod| (cluster * 10 + pod.number, &pod.manager, pod.clock(now)))
            });
        let mut durable: Vec<_> = self
            .pipelines
            .iter()
            .filter_map(|it| it.safe_claim(now))
            .collect();
        if !self.has_quarantine() {
            for world in &self.clusters {
                durable.extend(world.model.safe_leases(now));
            }
        }
        let new = match self.beliefs.look_with(managers, durable.into_iter()) {
            Ok(new) => new,
            Err(_) if !self.clusters[0].clocks_in_bounds => Vec::new(),
            Err(broken) => panic!("at {now}: {broken}"),
        };
        for (_, view) in &new {
            self.coverage.add("grants", 1);
            self.data
                .plan_updates(now, &view.locks, &view.tokens, &mut self.rng);
        }
        self.data.run_updates(now);
        assert_eq!(
            self.data.lost(),
            0,
            "at {now}: an update was lost although tokens were compared"
        );
        for lock in LOCKS {
            let open = self.clusters_with_open_slot(HashSlot::of(lock));
            assert!(
                open.len() <= 1,
                "at {now}: {lock} is open in the clusters {open:?}"
            );
        }
    }

    fn clusters_with_open_slot(&self, slot: HashSlot) -> Vec<usize> {
        let is_open = |cluster: &usize| {
            let open = self.clusters[*cluster].newest_table(|table| {
                let placement = table.placement();
                placement.fleet().is_some() && placement.moved(slot).is_none()
            });
            open == Some(true)
        };
        (0..self.clusters.len()).filter(is_open).collect()
    }

    /// Ends all faults. Operators finish interrupted moves, so that each slot is soon open in one cluster.
    fn settle(&mut self) {
        self.clusters.iter_mut().for_each(World::end_faults);
        let end = self.now_us() + SETTLE_TIMEOUT_US;
        loop {
            self.restart_nodes();
            self.step();
            self.release_all();
            let closed = LOCKS.iter().map(|lock| HashSlot::of(lock));
            let closed = closed.filter(|slot| self.clusters_with_open_slot(*slot).is_empty());
            let closed: Vec<HashSlot> = closed.collect();
            let Some(obstacle) = self.obstacle_to_settling(&closed) else {
                return;
            };
            assert!(
                self.now_us() < end,
                "the fleet did not settle, because {obstacle}: {}",
                self.describe(&closed)
            );
            if self.tasks.is_empty() {
                for slot in closed {
                    self.tasks
                        .push(Box::pin(self.operator().move_slot(slot, 0, 1_000)));
                }
            }
        }
    }

    /// What could keep a claim from being granted at once. Causes come before their effects.
    fn obstacle_to_settling(&self, closed: &[HashSlot]) -> Option<&'static str> {
        let in_any_cluster = |holds: fn(&World) -> bool| self.clusters.iter().any(holds);
        Some(if in_any_cluster(|it| it.newest_table(|_| ()).is_none()) {
            "no node of a cluster has applied all committed entries"
        } else if in_any_cluster(|it| !it.all_sidecars_serve()) {
            "a sidecar has no session or no quorum"
        } else if self.bringing_back.is_some() {
            "a restored cluster has not rejoined"
        } else if self.has_quarantine() {
            "a restored cluster is in quarantine"
        } else if !closed.is_empty() {
            "no cluster serves some slots"
        } else if !self.tasks.is_empty() || !self.requests.is_empty() {
            "an operator has not finished a move"
        } else if in_any_cluster(|it| it.newest_table(has_holders) == Some(true)) {
            "a lock is still held"
        } else {
            return None;
        })
    }

    /// What the clusters know about some slots, for the error message.
    fn describe(&self, slots: &[HashSlot]) -> String {
        let clusters = self.clusters.iter().map(|world| {
            let known = slots.iter().map(|slot| {
                let known = world.newest_table(|table| table.placement().slot(*slot));
                (*slot, known)
            });
            let known: Vec<_> = known.collect();
            let leader = world.nodes.iter().position(|node| node.serves());
            let modes = world.pods.iter().map(|pod| {
                (
                    pod.manager.mode_view(pod.clock(world.now_us)),
                    pod.cluster_identity.id(),
                    pod.links.clone(),
                    pod.paused_until,
                )
            });
            let modes: Vec<_> = modes.collect();
            let held = world.newest_table(|table| {
                let locks = LOCKS.map(|name| LockName::parse(name).expect("a name"));
                locks.map(|lock| table.lock_view(&lock).holders)
            });
            (&world.nodes[0].cluster_id, leader, known, modes, held)
        });
        let clusters: Vec<_> = clusters.collect();
        format!("{clusters:?}\nbefore: {:?}", self.served_ids)
    }

    fn release_all(&mut self) {
        for world in &mut self.clusters {
            for pod in 0..PODS {
                while !world.pods[pod].claims.is_empty() {
                    world.release(pod, 0);
                }
            }
        }
    }

    /// Stops one cluster. The locks of the others must be granted as before.
    fn check_isolation(&mut self) {
        let stopped = self.rng.random_range(0..self.clusters.len());
        for node in 0..self.clusters[stopped].nodes.len() {
            self.clusters[stopped].crash(node);
            self.clusters[stopped].faults.down_until[node] = self.now_us() + OUTAGE_US;
        }
        let mut claims = Vec::new();
        for (number, lock) in LOCKS.iter().enumerate() {
            let cluster = self.clusters_with_open_slot(HashSlot::of(lock));
            let Some(cluster) = cluster.first().filter(|cluster| **cluster != stopped) else {
                continue;
            };
            let (pod, id) = (number % PODS, self.clusters[0].apps.next_id());
            self.clusters[*cluster].claim(pod, id.clone(), claim_one(lock));
            claims.push((*cluster, pod, id, HashSlot::of(lock)));
        }
        let end = self.now_us() + OUTAGE_US;
        while self.now_us() + STEP_US < end {
            self.restart_nodes();
            self.step();
        }
        for (cluster, pod, id, slot) in claims {
            // A command of an interrupted operator can still arrive and move the slot. Then the router sends the claim on.
            if !self.clusters_with_open_slot(slot).contains(&cluster) {
                continue;
            }
            let world = &mut self.clusters[cluster];
            let pod = &mut world.pods[pod];
            let now = pod.clock(world.now_us);
            let claim = pod.manager.read_claim(now, &id);
            let is_granted = claim
                .as_ref()
                .is_ok_and(|claim| claim.state == ClaimState::Granted);
            assert!(
                is_granted,
                "cluster {stopped} has disturbed a claim at cluster {cluster}: {claim:?}\n{}",
                self.describe(&[])
            );
            self.coverage.add("grants_beside_a_stopped_cluster", 1);
        }
    }

    /// The number of messages in all clusters, and a digest of them.
    pub fn trace(&self) -> (u64, u64) {
        let sums = self.clusters.iter().map(|it| it.trace.sum());
        sums.fold((0, 0), |(count, digest), sum| {
            (count + sum.0, digest.rotate_left(1) ^ sum.1)
        })
    }

    pub fn coverage(&mut self) -> Coverage {
        for world in &mut self.clusters {
            self.coverage.merge(&world.coverage());
        }
        self.coverage
            .add("handovers_refused", self.network.refused_handovers.get());
        self.coverage.add("runs", 1);
        self.coverage.clone()
    }
}

fn has_holders(table: &Table) -> bool {
    let mut names = LOCKS.iter().map(|it| LockName::parse(it).expect("a name"));
    names.any(|name| table.lock_view(&name).holder_count > 0)
}
