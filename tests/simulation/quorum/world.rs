//! The state of the simulation, one step of it, and the checks after each step.

use std::collections::BTreeMap;

use futures::channel::mpsc;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use sidelock::core::raft_types::{DiskId, Member};
use sidelock::sidecar::service::SidecarMode;
use sidelock::table::Table;
use sidelock::table::claim::EndCause;
use sidelock::table::state::lock_table::HistoryEvent;
use sidelock::wire::v1;
use tonic::Status;

use crate::apps::Apps;
use crate::connections::Connections;
use crate::coverage::Coverage;
use crate::drain::Drain;
use crate::faults::Faults;
use crate::guarded_data::GuardedData;
use crate::invariants::answers::Answer;
use crate::invariants::policies::PolicyCheck;
use crate::invariants::turn_order::TurnOrder;
use crate::invariants::waiters::{UnblockedWaiters, WaiterCheck};
use crate::invariants::{agreement, leadership, leftovers, sessions, votes};
use crate::liveness::PossibleVoters;
use crate::members::Operator;
use crate::model::Model;
use crate::network::Message;
use crate::node::{ClockDrift, Node, NodeOutputs, StreamId};
use crate::node_settings::Rules;
use crate::pod::Pod;
use crate::readers::Readers;
use crate::restored::Restores;
use crate::trace::Trace;

pub const STEP_US: u64 = 5_000;
pub const PODS: usize = 3;
/// Two clocks drift apart by at most twice this rate, which is less than the sidecars tolerate.
const DRIFT_PPM_MAX: i64 = 45_000;
/// Some runs exceed what the sidecars tolerate.
const EXCESSIVE_DRIFT_PPM_MAX: i64 = 400_000;
/// Steps between two comparisons of the nodes' lock tables.
const COMPARE_EVERY: u64 = 40;
/// Steps between two checks of the progress. No fault of the network is shorter.
const PROGRESS_EVERY: u64 = 10;

/// Sends frames into a sidecar's stream at its node.
pub type Upstream = mpsc::UnboundedSender<Result<v1::SidecarFrame, Status>>;

pub struct World {
    pub now_us: u64,
    pub steps: u64,
    pub rng: StdRng,
    /// Whether the sidecars tolerate the drift of all clocks.
    pub clocks_in_bounds: bool,
    /// Links between nodes have a steady delay, as across zones. Only then do log entries overlap often.
    pub has_steady_links: bool,
    pub nodes: Vec<Node>,
    /// This many of the first nodes form the cluster.
    pub founders: usize,
    pub operator: Operator,
    pub possible_voters: PossibleVoters,
    pub pods: Vec<Pod>,
    pub outputs: NodeOutputs,
    /// Undelivered messages, by delivery time and number.
    pub messages: BTreeMap<(u64, u64), Message>,
    pub message_count: u64,
    /// The delivery time of the last frame of each stream and direction. `true` is the direction to the node.
    pub last_delivery: BTreeMap<(StreamId, bool), u64>,
    /// The delivery time of the last append, by sender and receiver.
    pub last_append: BTreeMap<(usize, usize), u64>,
    /// The open streams at the nodes.
    pub upstreams: BTreeMap<StreamId, Upstream>,
    pub faults: Faults,
    pub restores: Restores,
    pub apps: Apps,
    pub data: GuardedData,
    pub readers: Readers,
    pub model: Model,
    /// All linearizable answers that apps have got.
    pub answers: Vec<Answer>,
    /// The bounds for progress do not hold while locks move between clusters, or with other settings of the sidecars.
    pub checks_progress: bool,
    pub connections: Connections,
    unblocked_waiters: UnblockedWaiters,
    pub turn_order: TurnOrder,
    policy_check: PolicyCheck,
    pub leader: Option<usize>,
    /// The index of the last log entry that any node has applied so far.
    greatest_applied_index: u64,
    /// The greatest number of claims in a table's history that ended because their session expired.
    pub expired_claims: u64,
    pub coverage: Coverage,
    pub trace: Trace,
}

impl World {
    /// A new cluster of these nodes. The first three are members, and for half of the seeds all.
    pub fn new(cluster_id: &str, count: usize, seed: u64) -> Self {
        let drift_max = match seed % 8 {
            7 => EXCESSIVE_DRIFT_PPM_MAX,
            _ => DRIFT_PPM_MAX,
        };
        let mut world = Self::stopped(cluster_id, count, seed, drift_max);
        if seed % 12 >= 6 {
            world.founders = count;
        }
        if seed.is_multiple_of(2) {
            world.use_tls();
        }
        for node in 0..count {
            world.start(node);
        }
        world
    }

    /// No node runs yet. No clock drifts by more than `drift_max` parts per million.
    pub fn stopped(cluster_id: &str, count: usize, seed: u64, drift_max: i64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let clocks_in_bounds = drift_max <= DRIFT_PPM_MAX;
        let outputs = NodeOutputs::default();
        let clock_drift = |rng: &mut StdRng| ClockDrift {
            offset_us: rng.random_range(0..100_000_000),
            drift_ppm: rng.random_range(-drift_max..=drift_max),
        };
        let nodes = (0..count).map(|number| {
            let node_id = number as u16 + 1;
            let member = Member {
                node_id,
                incarnation: 1,
                disk_id: DiskId(u128::from(node_id)),
                grpc_address: format!("n{node_id}:5626"),
                http_address: format!("n{node_id}:5627"),
                retired: BTreeMap::new(),
            };
            let clock_drift = clock_drift(&mut rng);
            Node::new(cluster_id.to_owned(), member, clock_drift, outputs.clone())
        });
        let nodes: Vec<_> = nodes.collect();
        let now_us = 1_000_000;
        let pods = (0..PODS).map(|number| {
            let clock_drift = clock_drift(&mut rng);
            Pod::new(number, count, clock_drift, rng.random(), now_us)
        });
        let pods = pods.collect();
        Self {
            now_us,
            steps: 0,
            clocks_in_bounds,
            has_steady_links: seed % 3 == 2,
            nodes,
            founders: 3,
            operator: Operator::default(),
            possible_voters: PossibleVoters::default(),
            pods,
            outputs,
            messages: BTreeMap::new(),
            message_count: 0,
            last_delivery: BTreeMap::new(),
            last_append: BTreeMap::new(),
            upstreams: BTreeMap::new(),
            faults: Faults::new(count),
            restores: Restores::new(cluster_id),
            apps: Apps::default(),
            data: GuardedData::default(),
            readers: Readers::default(),
            model: Model::default(),
            answers: Vec::new(),
            checks_progress: false,
            connections: Connections::default(),
            unblocked_waiters: UnblockedWaiters::default(),
            turn_order: TurnOrder::default(),
            policy_check: PolicyCheck::default(),
            leader: None,
            greatest_applied_index: 0,
            expired_claims: 0,
            coverage: Coverage::default(),
            trace: Trace::default(),
            rng,
        }
    }

    /// From their next start, the nodes have access rules, and compare their settings.
    pub fn use_tls(&mut self) {
        for node in &self.nodes {
            node.settings.set_rules(Rules::File(false));
        }
    }

    /// Starts the process of a node. The first disk of the first node forms the cluster.
    pub fn start(&mut self, node: usize) {
        let first_members = (node == 0 && self.nodes[0].member.incarnation == 1).then(|| {
            let members = self.nodes.iter().take(self.founders);
            let members = members.map(|node| node.member.clone());
            members.collect()
        });
        self.nodes[node].start(self.now_us, first_members);
    }

    /// Reads the lock table of the node that has applied most. `None` if all nodes know less than before, as after a restart.
    pub fn newest_table<R>(&self, read: impl FnOnce(&Table) -> R) -> Option<R> {
        let applied = |node: &&Node| node.table(|_, index| index);
        let newest = self.nodes.iter().max_by_key(applied)?;
        let is_current = applied(&newest) >= Some(self.greatest_applied_index);
        is_current.then(|| newest.table(|table, _| read(table)))?
    }

    /// True once in `interval_us` on average, if it is called in each step.
    pub fn is_due(&mut self, interval_us: u64) -> bool {
        self.rng.random_range(0..interval_us / STEP_US) == 0
    }

    pub fn crash(&mut self, node: usize) {
        if self.nodes[node].is_up() {
            let lost = self.nodes[node].crash(&mut self.rng);
            self.close_peer_connections(node);
            self.coverage.add("crashes", 1);
            self.coverage.add("writes_lost", lost);
        }
    }

    /// Advances the simulation by five milliseconds.
    pub fn step(&mut self) {
        self.now_us += STEP_US;
        self.steps += 1;
        self.continue_faults();
        self.deliver();
        for node in 0..self.nodes.len() {
            self.run_node(node);
        }
        self.collect_messages();
        for pod in 0..PODS {
            if self.pods[pod].paused_until <= self.now_us {
                self.update_streams(pod);
                let sent = self.pods[pod].run(self.now_us);
                for (stream, frame) in sent {
                    self.send(stream, frame);
                }
                self.continue_drain(pod);
            }
        }
        self.run_apps();
        self.check_invariants();
    }

    /// Ends due fsyncs of a node, and runs its process.
    fn run_node(&mut self, node: usize) {
        let now = self.now_us;
        let Node {
            disk,
            disk_slow_until,
            next_fsync_fails,
            paused_until,
            ..
        } = &self.nodes[node];
        if *paused_until <= now {
            let max_us = if *disk_slow_until > now {
                400_000
            } else {
                8_000
            };
            let rng = &mut self.rng;
            if disk.tick(now, || rng.random_range(500..max_us), *next_fsync_fails) {
                self.coverage.add("disks_failed", 1);
            }
        }
        if let Some(reason) = self.nodes[node].run_until(now) {
            assert!(
                self.nodes[node].next_fsync_fails,
                "at {now}: node {node} stopped by itself: {reason}"
            );
            self.kill(node, 500_000);
        }
        let is_pipelining = leadership::entries_in_flight(&self.nodes[node]) > 2;
        self.coverage
            .add("steps_with_three_entries_in_flight", is_pipelining.into());
        let checked = votes::check(&self.nodes[node]).and(leadership::check(&self.nodes[node]));
        checked.unwrap_or_else(|broken| panic!("at {now}: {broken}"));
        self.possible_voters.record(&self.nodes[node]);
        let running = self.nodes[node].paused_until <= now;
        if running && self.nodes[node].serves() && self.leader != Some(node) {
            self.leader = Some(node);
            self.coverage.add("leaders", 1);
        }
    }

    /// Checks all invariants.
    fn check_invariants(&mut self) {
        let now = self.now_us;
        for pod in &self.pods {
            let mode = pod.manager.mode(pod.clock(now));
            match mode {
                SidecarMode::Normal => {}
                SidecarMode::Jeopardy => self.coverage.add("jeopardy_steps", 1),
                SidecarMode::ReadOnly => self.coverage.add("read_only_steps", 1),
            }
        }
        self.check_reads();
        self.data.run_updates(now);
        let lost = self.data.lost();
        assert_eq!(
            lost, 0,
            "at {now}: an update was lost although tokens were compared"
        );
        let applied = self
            .nodes
            .iter()
            .filter_map(|node| node.table(|_, index| index));
        self.greatest_applied_index = applied.max().unwrap_or(0).max(self.greatest_applied_index);
        if self.clocks_in_bounds {
            self.check_sessions();
        }
        if self.checks_progress && self.steps.is_multiple_of(PROGRESS_EVERY) {
            self.check_progress();
        }
        self.observe_policies();
        if self.steps.is_multiple_of(COMPARE_EVERY) {
            self.compare_tables();
            self.check_policies();
        }
    }

    /// Checks that no lock is held by nobody, and that no waiter is forgotten.
    fn check_progress(&mut self) {
        let now = self.now_us;
        self.update_connections();
        self.model
            .breaks
            .end_unanswered(now, self.connections.all_served_since());
        self.model.expire(now, |claim| {
            let is_due = leftovers::deadline(claim, &self.connections) < now
                || leftovers::is_given_back(claim, &self.pods[claim.pod].manager);
            self.coverage.add(
                "failed_claims_checked",
                u64::from(is_due && claim.tokens.is_empty()),
            );
            is_due
        });
        let (model, connections) = (&self.model, &self.connections);
        let mut turn_order = std::mem::take(&mut self.turn_order);
        let checked = self.newest_table(|table| {
            turn_order.observe(table)?;
            leftovers::check(now, model, table)?;
            // The quarantine after a restore closes all locks.
            match table.closures().next().is_some() {
                true => Ok(UnblockedWaiters::default()),
                false => WaiterCheck {
                    now,
                    model,
                    table,
                    connections,
                }
                .run(&self.unblocked_waiters),
            }
        });
        let checked = checked
            .transpose()
            .unwrap_or_else(|broken| panic!("at {now}: {broken}"));
        self.unblocked_waiters = checked.unwrap_or_default();
        self.turn_order = turn_order;
        self.coverage
            .add("unblocked_waiters", self.unblocked_waiters.count());
    }

    fn observe_policies(&mut self) {
        let mut check = std::mem::take(&mut self.policy_check);
        self.newest_table(|table| check.observe(self.now_us, table));
        self.policy_check = check;
    }

    fn check_policies(&mut self) {
        let (now, check) = (self.now_us, &self.policy_check);
        let checked =
            self.newest_table(|table| check.run(now, table, &self.pods, &self.connections));
        let checked = checked.unwrap_or(Ok(0));
        let pods = checked.unwrap_or_else(|broken| panic!("at {now}: {broken}"));
        self.coverage.add("policies_checked", pods);
    }

    /// The safe times in the model rest on the clocks of the sidecars.
    pub fn check_answers(&mut self) {
        for answer in self.answers.iter().filter(|_| self.clocks_in_bounds) {
            answer
                .check(&self.model)
                .unwrap_or_else(|broken| panic!("{broken}"));
            self.coverage.add("answers_checked", 1);
            self.coverage.add("values_checked", answer.value_count());
        }
    }

    fn check_sessions(&mut self) {
        // The sessions of the old cluster end with its last renewal.
        let pods = self.pods.iter();
        let pods = pods.filter(|pod| {
            self.follows_cluster(pod.number) && !pod.drain.is_some_and(Drain::closes_session)
        });
        let relied_on = pods.filter_map(|pod| {
            let session = sessions::relied_on(&pod.manager, pod.clock(self.now_us))?;
            Some((pod.number, session))
        });
        let relied_on: Vec<_> = relied_on.collect();
        let checked = self.newest_table(|table| sessions::check(&relied_on, table));
        let checked = checked.unwrap_or(Ok(()));
        checked.unwrap_or_else(|broken| panic!("at {}: {broken}", self.now_us));
    }

    /// Checks that nodes with the same index have the same table.
    pub fn compare_tables(&mut self) {
        let nodes = self.nodes.iter_mut();
        if nodes.map(Node::take_table_change).max() != Some(true) {
            return;
        }
        let expired_claims = self.newest_table(|table| {
            let history = table.history();
            history.filter(|it| is_session_expiry(&it.1.event)).count() as u64
        });
        self.expired_claims = self.expired_claims.max(expired_claims.unwrap_or(0));
        let nodes = self.nodes.iter().enumerate();
        let applied = nodes.filter_map(|(number, node)| node.table(|_, index| (number, index)));
        let checked = agreement::check(&applied.collect::<Vec<_>>(), |node, read| {
            let result = self.nodes[node].table(|table, _| read(table));
            result.expect("the node is running")
        });
        checked.unwrap_or_else(|broken| panic!("at {}: {broken}", self.now_us));
    }
}

fn is_session_expiry(event: &HistoryEvent) -> bool {
    matches!(event, HistoryEvent::Ended { cause, .. } if *cause == EndCause::SessionExpired)
}
