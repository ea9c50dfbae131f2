//! Checks the guarantee for gray failures: with default settings, a holder that renews keeps its lock while a majority of
//! the nodes reach each other and sync within 2 s. Each run has one fault from [`ROWS`].

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use prost::Message as _;
use rand::RngExt;
use sidelock::core::raft::group::LogRetention;
use sidelock::platform::storage_engine::Syncer as _;
use sidelock::sidecar::lock_manager::state::LockManager;
use sidelock::sidecar::runtime::driver;
use sidelock::sidecar::service::SidecarMode;
use sidelock::wire::v1;

use crate::apps::plan::Plan;
use crate::invariants::sessions;
use crate::model::{ClaimNumber, Kind};
use crate::network::Message;
use crate::raft_network::Method;
use crate::world::{PODS, STEP_US, World};

const SECOND_US: u64 = 1_000_000;
const FAULT_US: u64 = 24 * SECOND_US;
/// Within what the default clock margin tolerates.
pub const DRIFT_PPM_MAX: i64 = 4_000;
const DURABLE_TTL: Duration = Duration::from_secs(10);
/// Several round trips, but less than any slow fsync.
const READ_TIME_MAX: Duration = Duration::from_millis(300);
/// Average time between two claims of other apps.
const REQUEST_INTERVAL_US: u64 = 400_000;

/// After slow disks have recovered, so many claims follow each other. On average, each needs less than this time.
const CLAIMS_IN_A_ROW: u64 = 20;
const CLAIM_US_MAX: u64 = 120_000;

/// Longer than two slow fsyncs, so that the follower's disk is idle afterwards.
const LAG_US: u64 = 4_500_000;
/// The most entries in one of openraft's probes.
const PROBE_ENTRIES_MAX: u64 = 8;

/// What must become of the first leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Leader {
    /// It serves in the same term at every moment, and no sidecar turns read-only.
    Doubts,
    /// The same, and a quorum confirms its reads without waiting for a disk.
    Stays,
    /// It gives the leadership away, and no other node does.
    HandsOver,
    /// Another term begins.
    Changes,
}

struct Row {
    name: &'static str,
    /// Gets the index of the leader.
    inject: fn(&mut World, usize),
    leader: Leader,
    /// See the limits of the guarantee in docs/reference/guarantees.md.
    covers_durable_claims: bool,
}

const fn row(name: &'static str, inject: fn(&mut World, usize), leader: Leader) -> Row {
    Row {
        name,
        inject,
        leader,
        covers_durable_claims: true,
    }
}

const fn session_row(name: &'static str, inject: fn(&mut World, usize)) -> Row {
    Row {
        covers_durable_claims: false,
        ..row(name, inject, Leader::Changes)
    }
}

const ROWS: &[Row] = &[
    row(
        "slowest_disks",
        |world, _| world.slow_all_disks(2_000),
        Leader::Stays,
    ),
    row("slow_disks", slow_disks, Leader::Stays),
    row("slow_follower", slow_follower, Leader::Stays),
    row(
        "late_heartbeat_replies",
        late_heartbeat_replies,
        Leader::Doubts,
    ),
    row("slow_leader", slow_leader, Leader::HandsOver),
    row(
        "hung_leader",
        |world, leader| world.slow_disk(leader, 60_000),
        Leader::HandsOver,
    ),
    row("failed_transfer", failed_transfer, Leader::HandsOver),
    row("uncallable_leader", uncallable_leader, Leader::HandsOver),
    row("distant_leader", distant_leader, Leader::Changes),
    row(
        "slow_follower_and_killed_leader",
        slow_follower_and_killed_leader,
        Leader::Changes,
    ),
    row(
        "slow_disks_and_killed_leader",
        slow_disks_and_killed_leader,
        Leader::Changes,
    ),
    row(
        "transfer_to_slow_node",
        transfer_to_slow_node,
        Leader::Changes,
    ),
    session_row(
        "slowest_follower_and_killed_leader",
        slowest_follower_and_killed_leader,
    ),
    session_row(
        "slower_disks_and_killed_leader",
        slower_disks_and_killed_leader,
    ),
    session_row(
        "lagging_follower_and_killed_leader",
        lagging_follower_and_killed_leader,
    ),
];

pub const ROW_COUNT: u64 = ROWS.len() as u64;

fn follower_of(leader: usize) -> usize {
    (leader + 1) % 3
}

fn slow_disks(world: &mut World, _: usize) {
    for node in 0..3 {
        let sync_ms = world.rng.random_range(700..2_000);
        world.slow_disk(node, sync_ms);
    }
}

fn slow_follower(world: &mut World, leader: usize) {
    world.slow_disk(follower_of(leader), 2_000);
}

fn slow_leader(world: &mut World, leader: usize) {
    let sync_ms = world.rng.random_range(300..2_000);
    world.slow_disk(leader, sync_ms);
}

/// Only the third node learns of the transfer, so it would vote for the slow leader again at once.
fn failed_transfer(world: &mut World, leader: usize) {
    world.slow_disk(leader, 300);
    lose_call_to_successor(world, leader);
}

fn lose_call_to_successor(world: &mut World, leader: usize) {
    let mut calls = world.messages.extract_if(.., |_, message| match message {
        Message::Call { call, .. } if call.method == Method::Transfer => {
            v1::TransferRequest::decode(&*call.body).is_ok_and(|it| it.to_node == call.to)
        }
        _ => false,
    });
    if calls.next().is_none() {
        let planned = &mut world.faults.planned;
        planned.push((world.now_us, leader, lose_call_to_successor));
    }
}

/// The leader's lease expires, but the followers go on hearing from it.
fn late_heartbeat_replies(world: &mut World, leader: usize) {
    world
        .faults
        .hold_replies_to(leader, world.now_us + 1_400_000);
}

/// Its own calls and their replies still pass.
fn uncallable_leader(world: &mut World, leader: usize) {
    world.faults.drop_calls_to(leader, world.now_us + FAULT_US);
}

fn distant_leader(world: &mut World, leader: usize) {
    world.faults.slow_until[leader] = world.now_us + FAULT_US;
}

/// Apps renew durable claims only after a third of the lease, so these have less time for a change of the leader.
fn slow_follower_and_killed_leader(world: &mut World, leader: usize) {
    let sync_ms = world.rng.random_range(700..=1_000);
    world.slow_disk(follower_of(leader), sync_ms);
    kill_soon(world, leader);
}

fn slowest_follower_and_killed_leader(world: &mut World, leader: usize) {
    slow_follower(world, leader);
    kill_soon(world, leader);
}

/// A session outlasts four of the slowest fsyncs: one that has just begun, and those for the vote, the new leader's first entry
/// and the renewals. No time is left for a fifth one, for the entries that the follower lacks.
fn lagging_follower_and_killed_leader(world: &mut World, leader: usize) {
    slow_follower(world, leader);
    let at = world.now_us + world.rng.random_range(5 * SECOND_US..7 * SECOND_US);
    let planned = &mut world.faults.planned;
    planned.push((at, leader, lose_appends_to_follower));
    planned.push((at + LAG_US, leader, kill_as_follower_begins_to_sync));
}

/// Heartbeats still pass. Ends with the leader's process.
fn lose_appends_to_follower(world: &mut World, leader: usize) {
    if !world.nodes[leader].is_up() {
        return;
    }
    let follower = world.nodes[follower_of(leader)].id();
    let lost = world.messages.extract_if(.., |_, message| {
        matches!(message, Message::Call { call, .. } if call.method == Method::Append && call.to == follower)
    });
    for (_, message) in lost {
        if let Message::Call { call, .. } = message {
            world.faults.unanswered.push(call.caller);
        }
    }
    let planned = &mut world.faults.planned;
    planned.push((world.now_us, leader, lose_appends_to_follower));
}

fn kill_as_follower_begins_to_sync(world: &mut World, leader: usize) {
    let follower = follower_of(leader);
    let lag = world.last_index(follower_of(follower)) - world.last_index(follower);
    assert!(
        lag > PROBE_ENTRIES_MAX,
        "the follower lacks only {lag} entries"
    );
    world.nodes[follower].disk.when_durable(Box::new(drop));
    world.kill(leader, FAULT_US);
}

fn slow_disks_and_killed_leader(world: &mut World, leader: usize) {
    world.slow_all_disks(600);
    kill_soon(world, leader);
}

fn slower_disks_and_killed_leader(world: &mut World, leader: usize) {
    world.slow_all_disks(1_500);
    kill_soon(world, leader);
}

fn kill_soon(world: &mut World, node: usize) {
    let at = world.now_us + world.rng.random_range(8 * SECOND_US..11 * SECOND_US);
    world
        .faults
        .planned
        .push((at, node, |world, node| world.kill(node, FAULT_US)));
}

/// The voters answer long before the candidate's own vote is durable.
fn transfer_to_slow_node(world: &mut World, leader: usize) {
    world.slow_disk(follower_of(leader), 300);
    let to = world.nodes[follower_of(leader)].id();
    world.nodes[leader].spawn_request(async move |group| {
        // The check of the term shows whether it has worked.
        group.raft().trigger().transfer_leader(to).await.ok();
    });
}

/// Runs the row that the seed chooses. Panics if a holder loses its lock.
pub fn run(seed: u64) -> World {
    let row = &ROWS[(seed % ROW_COUNT) as usize];
    let mut world = World::stopped("simulated", 3, seed, DRIFT_PPM_MAX);
    world.use_default_settings();
    if (seed / ROW_COUNT).is_multiple_of(2) {
        world.use_tls();
    }
    world.form_cluster();
    let start = world.now_us + world.rng.random_range(4 * SECOND_US..8 * SECOND_US);
    let holders: Vec<_> = (0..PODS)
        .map(|pod| world.start_holder(pod, start + FAULT_US))
        .collect();
    while world.now_us < start {
        world.step_with_apps();
    }
    let leader = world.leader.expect("a leader serves");
    let term = world.term();
    let has_slow_read = Arc::new(AtomicBool::new(false));
    (row.inject)(&mut world, leader);
    while world.now_us < start + FAULT_US {
        world.step_with_apps();
        let at = format!("{} after {} ms", row.name, (world.now_us - start) / 1_000);
        world.check_holders(row, &holders, &at);
        if row.leader == Leader::Stays && world.steps.is_multiple_of(SECOND_US / STEP_US) {
            world.time_read(leader, &has_slow_read);
        }
        assert!(
            !has_slow_read.load(Ordering::Relaxed),
            "{at}: a read was slow"
        );
        if matches!(row.leader, Leader::Stays | Leader::Doubts) {
            assert!(
                world.nodes[leader].serves(),
                "{at}: the leader does not serve"
            );
            let mut modes = world
                .pods
                .iter()
                .map(|it| it.manager.mode(it.clock(world.now_us)));
            assert!(
                modes.all(|mode| mode == SidecarMode::Normal),
                "{at}: a sidecar is read-only"
            );
        }
    }
    assert!(
        world.faults.planned.is_empty(),
        "{}: a part of the fault did not happen",
        row.name
    );
    let handovers = |node: usize| Some(world.nodes[node].running()?.group.handover_count());
    let outcome = (
        world.term() > term,
        handovers(leader),
        (0..3).filter_map(handovers).sum::<u64>(),
    );
    let is_right = match row.leader {
        Leader::Stays | Leader::Doubts => outcome == (false, Some(0), 0),
        Leader::HandsOver => outcome == (true, Some(1), 1),
        Leader::Changes => outcome.0 && outcome.2 <= 1,
    };
    assert!(
        is_right,
        "{}: new term, handovers of the leader and of all: {outcome:?}",
        row.name
    );
    if row.leader == Leader::Stays {
        world.check_full_speed(leader, row);
    }
    world.check_recovery();
    world.coverage.add(row.name, 1);
    world
}

impl World {
    fn use_default_settings(&mut self) {
        for node in &mut self.nodes {
            node.retention = LogRetention::default();
        }
        self.use_default_sidecars();
    }

    pub fn use_default_sidecars(&mut self) {
        for pod in &mut self.pods {
            let defaults = driver::Config::new(Vec::new(), String::new()).lock_manager;
            pod.config.session_ttl = defaults.session_ttl;
            pod.config.clock_margin = defaults.clock_margin;
            pod.config.no_quorum_after = defaults.no_quorum_after;
            pod.manager = LockManager::new(pod.config.clone(), pod.clock(self.now_us));
        }
    }

    fn slow_disk(&mut self, node: usize, sync_ms: u64) {
        self.nodes[node]
            .disk
            .set_sync_time(Some(Duration::from_millis(sync_ms)));
    }

    fn slow_all_disks(&mut self, sync_ms: u64) {
        (0..3).for_each(|node| self.slow_disk(node, sync_ms));
    }

    /// The leader reports slow disks for ten more seconds, but must not slow down for that long.
    fn check_full_speed(&mut self, leader: usize, row: &Row) {
        self.end_faults();
        let recovered = self.now_us + 3 * SECOND_US;
        while self.now_us < recovered {
            self.step();
        }
        for number in 0..CLAIMS_IN_A_ROW {
            let (pod, id) = self.try_lock(&format!("after-{number}"));
            while !self.is_granted(pod, &id) {
                let limit = recovered + CLAIMS_IN_A_ROW * CLAIM_US_MAX;
                assert!(
                    self.now_us < limit,
                    "{}: node {leader} stays slow",
                    row.name
                );
                self.step();
            }
        }
    }

    fn time_read(&self, leader: usize, is_slow: &Arc<AtomicBool>) {
        let is_slow = Arc::clone(is_slow);
        self.nodes[leader].spawn_request(async move |group| {
            let read = tokio::time::timeout(READ_TIME_MAX, group.read_index()).await;
            is_slow.fetch_or(!matches!(read, Ok(Ok(_))), Ordering::Relaxed);
        });
    }

    fn term(&self) -> u64 {
        let nodes = self.nodes.iter().filter_map(|node| node.running());
        nodes
            .map(|it| it.group.leadership().borrow().term)
            .max()
            .unwrap_or(0)
    }

    fn last_index(&self, node: usize) -> u64 {
        let running = self.nodes[node].running().expect("the node runs");
        let metrics = running.group.raft().metrics();
        let last = metrics.borrow_watched().last_log_index;
        last.expect("the node has entries")
    }

    fn start_holder(&mut self, pod: usize, until_us: u64) -> ClaimNumber {
        let plan = Plan::steady_holder(&format!("held-{pod}"), DURABLE_TTL, until_us - self.now_us);
        self.start_app(pod, plan)
    }

    fn step_with_apps(&mut self) {
        if self.rng.random_range(0..REQUEST_INTERVAL_US / STEP_US) == 0 {
            self.start_app_on_hot_locks(Kind::Session);
        }
        self.restart_nodes();
        self.step();
    }

    /// Every claim of a session is safe for as long as the session is.
    fn check_holders(&self, row: &Row, holders: &[ClaimNumber], at: &str) {
        for (pod, holder) in self.pods.iter().zip(holders) {
            let session = sessions::relied_on(&pod.manager, pod.clock(self.now_us));
            assert!(
                session.is_some(),
                "{at}: the session of pod {} is not safe",
                pod.number
            );
            let is_safe = self.model[*holder].safe_from_request_until > self.now_us;
            assert!(
                is_safe || !row.covers_durable_claims,
                "{at}: the durable claim of pod {} is not safe for an app that counts from its request",
                pod.number
            );
        }
    }
}
