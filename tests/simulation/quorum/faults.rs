//! Injects random faults and remembers when they end. A node that loses its disk is replaced (`members.rs`).

use std::collections::BTreeSet;

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use sidelock::sidecar::outage::Outage;
use sidelock::sidecar::service::SidecarMode;
use sidelock::table::command::Command;
use sidelock::table::version;
use tokio::sync::oneshot;

use crate::raft_network::Reply;
use crate::transcript;
use crate::world::{PODS, World};

/// When the current faults end, in microseconds of simulated time.
///
/// An endpoint is a node or a pod. Nodes have the first numbers, pods the next ones.
pub struct Faults {
    /// For each sender and receiver, until when the network drops all messages between them.
    blocked_until: Vec<Vec<u64>>,
    /// Until when the network is slow for each endpoint.
    pub slow_until: Vec<u64>,
    /// Until when the network drops calls to each node. Replies to its own calls arrive.
    uncallable_until: Vec<u64>,
    /// Until when the address of each node refuses calls, although the node runs.
    refusing_until: Vec<u64>,
    /// For each sender and receiver, until when the network holds back replies.
    replies_held_until: Vec<Vec<u64>>,
    /// Until when most configured nodes contradict the cluster of each pod. `None` once the pod knows that this is over.
    contradicted_until: Vec<Option<u64>>,
    /// The later steps of faults: when, at which node, and what.
    pub planned: Vec<(u64, usize, FaultStep)>,
    /// Until when the network loses some messages.
    lossy_until: u64,
    /// Until when the network delivers some messages twice.
    duplicating_until: u64,
    /// When the process of each node starts again.
    pub down_until: Vec<u64>,
    /// Nodes that the rolling restart has not reached yet.
    rolling_restart: Vec<usize>,
    next_restart_at: u64,
    /// Callers whose call or reply was lost. They must time out, but a dropped sender would report a broken connection.
    pub unanswered: Vec<oneshot::Sender<Reply>>,
}

type Fault = fn(&mut World);
type FaultStep = fn(&mut World, usize);

pub const FAULTS: &[(&str, Fault)] = &[
    ("kill_node", kill_node),
    ("kill_leader", kill_leader),
    ("kill_all", kill_all),
    ("rolling_restart", rolling_restart),
    ("pause_node", pause_node),
    ("pause_leader", pause_leader),
    ("isolate_node", isolate_node),
    ("isolate_leader", isolate_leader),
    ("isolate_minority", isolate_minority),
    ("ring_partition", ring_partition),
    ("broken_link", broken_link),
    ("one_way_partition", one_way_partition),
    ("isolate_all_nodes", isolate_all_nodes),
    ("proxy_restart", proxy_restart),
    ("reject_leader", reject_leader),
    ("late_replies", late_replies),
    ("slow_network", slow_network),
    ("message_loss", message_loss),
    ("message_duplication", message_duplication),
    ("slow_disk", slow_disk),
    ("failing_disk", failing_disk),
    ("leader_transfer", leader_transfer),
    ("membership_change", World::change_members),
    ("rules_change", World::change_rules),
    ("rules_forgotten", World::forget_rules),
    ("snapshot", snapshot),
    ("finalize", finalize),
    ("restore_cluster", World::restore_cluster),
    ("isolate_pod", isolate_pod),
    ("pause_pod", pause_pod),
    ("restart_pod", restart_pod),
    ("replace_pod", replace_pod),
    ("drain_pod", World::drain_pod),
    ("contradict_pod", contradict_pod),
];

/// The faults of runs that check only liveness. Some are repeated, so that they come more often.
const NODE_FAULTS: &[Fault] = &[
    kill_node,
    kill_leader,
    pause_leader,
    isolate_node,
    broken_link,
    broken_link,
    one_way_partition,
    slow_disk,
    leader_transfer,
    World::change_members,
    World::change_members,
    World::change_members,
    World::change_rules,
    World::change_rules,
    World::change_rules,
    World::change_rules,
    World::change_rules,
    World::change_rules,
    World::forget_rules,
];

/// Some runs have these faults on top of the others.
const POD_FAULTS: &[Fault] = &[
    isolate_pod,
    isolate_pod,
    isolate_pod,
    pause_pod,
    restart_pod,
    World::drain_pod,
];

impl Faults {
    pub fn new(nodes: usize) -> Self {
        let endpoints = nodes + PODS;
        Self {
            blocked_until: vec![vec![0; endpoints]; endpoints],
            slow_until: vec![0; endpoints],
            uncallable_until: vec![0; nodes],
            refusing_until: vec![0; nodes],
            replies_held_until: vec![vec![0; nodes]; nodes],
            contradicted_until: vec![None; PODS],
            planned: Vec::new(),
            lossy_until: 0,
            duplicating_until: 0,
            down_until: vec![0; nodes],
            rolling_restart: Vec::new(),
            next_restart_at: 0,
            unanswered: Vec::new(),
        }
    }

    pub fn is_blocked(&self, now_us: u64, from: usize, to: usize) -> bool {
        self.blocked_until[from][to] > now_us
    }

    pub fn blocked_until(&self, from: usize, to: usize) -> u64 {
        self.blocked_until[from][to]
    }

    pub fn replies_held_until(&self, from: usize, to: usize) -> u64 {
        self.replies_held_until[from][to]
    }

    pub fn refuses_connections(&self, now_us: u64, node: usize) -> bool {
        self.refusing_until[node] > now_us
    }

    pub fn drops_calls(&self, now_us: u64, node: usize) -> bool {
        self.uncallable_until[node] > now_us
    }

    /// Neither nodes nor pods can call this node.
    pub fn drop_calls_to(&mut self, node: usize, until: u64) {
        self.uncallable_until[node] = until;
        for pod in self.down_until.len()..self.blocked_until.len() {
            self.block_link(pod, node, until);
        }
    }

    pub fn hold_replies_to(&mut self, node: usize, until: u64) {
        for held_until in &mut self.replies_held_until {
            held_until[node] = until;
        }
    }

    pub fn is_slow(&self, now_us: u64, from: usize, to: usize) -> bool {
        self.slow_until[from] > now_us || self.slow_until[to] > now_us
    }

    pub fn is_lossy(&self, now_us: u64) -> bool {
        self.lossy_until > now_us
    }

    /// Whether the next message is lost, and whether it is delivered twice.
    pub fn loses_or_duplicates(&self, now_us: u64, rng: &mut StdRng) -> (bool, bool) {
        let lost = self.is_lossy(now_us) && rng.random_range(0..5) == 0;
        let duplicated = self.duplicating_until > now_us && rng.random_range(0..3) == 0;
        (lost, duplicated)
    }

    pub fn block_one_way(&mut self, from: usize, to: usize, until: u64) {
        self.blocked_until[from][to] = until;
    }

    fn block_link(&mut self, one: usize, other: usize, until: u64) {
        self.blocked_until[one][other] = until;
        self.blocked_until[other][one] = until;
    }

    /// Ends all faults of the network, and starts all nodes again.
    pub fn end_all(&mut self) {
        *self = Self {
            unanswered: std::mem::take(&mut self.unanswered),
            contradicted_until: vec![Some(0); PODS],
            ..Self::new(self.down_until.len())
        };
    }
}

impl World {
    /// Injects a random fault.
    pub fn inject_fault(&mut self) {
        let (name, inject) = FAULTS[self.rng.random_range(0..FAULTS.len())];
        transcript::record(self.now_us, format_args!("fault {name}"));
        inject(self);
        self.coverage.add(name, 1);
        self.coverage.add("faults", 1);
    }

    pub fn inject_node_fault(&mut self) {
        NODE_FAULTS[self.rng.random_range(0..NODE_FAULTS.len())](self);
    }

    pub fn inject_pod_fault(&mut self) {
        let number = self.rng.random_range(0..POD_FAULTS.len());
        transcript::record(self.now_us, format_args!("pod fault {number}"));
        POD_FAULTS[number](self);
    }

    /// Takes the steps of faults that are due.
    pub fn continue_faults(&mut self) {
        let now = self.now_us;
        let due = self.faults.planned.extract_if(.., |(at, ..)| *at <= now);
        for (_, node, step) in due.collect::<Vec<_>>() {
            step(self, node);
        }
        for (pod, until) in self
            .pods
            .iter_mut()
            .zip(&mut self.faults.contradicted_until)
        {
            if pod.paused_until <= now && until.take_if(|it| *it <= now).is_some() {
                pod.change(now, |manager, now| manager.set_contradiction(now, None));
            }
        }
    }

    /// Starts nodes whose downtime is over, and continues the rolling restart and the operator's work.
    pub fn restart_nodes(&mut self) {
        self.continue_member_changes();
        let now = self.now_us;
        if self.faults.next_restart_at <= now
            && let Some(node) = self.faults.rolling_restart.pop()
        {
            self.kill(node, 300_000);
            self.faults.next_restart_at = now + 1_500_000;
        }
        for node in 0..self.nodes.len() {
            if !self.nodes[node].is_up() && self.faults.down_until[node] <= now {
                self.start(node);
            }
        }
    }

    /// When a fault ends that begins now and lasts for less than `max_ms` milliseconds.
    fn random_end(&mut self, max_ms: u64) -> u64 {
        self.now_us + self.rng.random_range(50..max_ms) * 1_000
    }

    /// In microseconds. Some downtimes are too short for other nodes to notice.
    fn random_downtime(&mut self) -> u64 {
        match self.rng.random_range(0..3) {
            0 => self.rng.random_range(1_000..50_000),
            _ => self.rng.random_range(50_000..3_000_000),
        }
    }

    fn random_node(&mut self) -> usize {
        self.rng.random_range(0..self.nodes.len())
    }

    fn leader_or_random_node(&mut self) -> usize {
        let leader = (0..self.nodes.len()).find(|node| self.nodes[*node].serves());
        leader.unwrap_or_else(|| self.random_node())
    }

    /// An operator sends a command to the leader. It may fail.
    pub fn propose(&mut self, command: Command) {
        let leader = self.leader_or_random_node();
        self.nodes[leader].spawn_request(async move |group| {
            group.propose(vec![command]).await.ok();
        });
    }

    pub fn raise_table_version(&mut self, version: u32) {
        self.propose(Command::SetTableVersion(version));
    }

    pub fn kill(&mut self, node: usize, down_us: u64) {
        self.crash(node);
        self.faults.down_until[node] = self.now_us + down_us;
    }

    /// Separates these nodes from all other nodes.
    fn partition(&mut self, isolated: &BTreeSet<usize>, until: u64) {
        for node in isolated {
            for other in (0..self.nodes.len()).filter(|other| !isolated.contains(other)) {
                self.faults.block_link(*node, other, until);
            }
        }
    }
}

fn kill_node(world: &mut World) {
    let node = world.random_node();
    let downtime = world.random_downtime();
    world.kill(node, downtime);
}

fn kill_leader(world: &mut World) {
    let node = world.leader_or_random_node();
    let downtime = world.random_downtime();
    world.kill(node, downtime);
}

fn kill_all(world: &mut World) {
    for node in 0..world.nodes.len() {
        let downtime = world.rng.random_range(10_000..1_000_000);
        world.kill(node, downtime);
    }
}

fn rolling_restart(world: &mut World) {
    world.faults.rolling_restart = (0..world.nodes.len()).collect();
    world.faults.rolling_restart.shuffle(&mut world.rng);
}

fn pause_node(world: &mut World) {
    let node = world.random_node();
    world.nodes[node].paused_until = world.random_end(5_000);
}

fn pause_leader(world: &mut World) {
    let node = world.leader_or_random_node();
    world.nodes[node].paused_until = world.random_end(5_000);
}

fn isolate_node(world: &mut World) {
    let (node, until) = (world.random_node(), world.random_end(4_000));
    world.partition(&BTreeSet::from([node]), until);
}

fn isolate_leader(world: &mut World) {
    let (node, until) = (world.leader_or_random_node(), world.random_end(4_000));
    world.partition(&BTreeSet::from([node]), until);
}

/// Separates a minority of the nodes from the majority. Each pod reaches only one of the two sides.
fn isolate_minority(world: &mut World) {
    let (count, until) = (world.nodes.len(), world.random_end(4_000));
    let mut nodes: Vec<_> = (0..count).collect();
    nodes.shuffle(&mut world.rng);
    let minority: BTreeSet<_> = nodes[..count / 2].iter().copied().collect();
    world.partition(&minority, until);
    for pod in count..count + PODS {
        let reaches_minority = world.rng.random_bool(0.5);
        for node in (0..count).filter(|node| minority.contains(node) != reaches_minority) {
            world.faults.block_link(pod, node, until);
        }
    }
}

/// Each node reaches only its two neighbours. With three nodes, this has no effect.
fn ring_partition(world: &mut World) {
    let (count, until) = (world.nodes.len(), world.random_end(4_000));
    for one in 0..count {
        for other in one + 2..count {
            if (other + 1) % count != one {
                world.faults.block_link(one, other, until);
            }
        }
    }
}

/// Two nodes cannot reach each other, but both reach all other nodes.
fn broken_link(world: &mut World) {
    let (one, until) = (world.random_node(), world.random_end(4_000));
    let other = (one + 1) % world.nodes.len();
    world.faults.block_link(one, other, until);
}

/// A node cannot send to most others, or cannot receive from most others.
fn one_way_partition(world: &mut World) {
    let (node, until) = (world.random_node(), world.random_end(4_000));
    let sends_are_lost = world.rng.random_bool(0.5);
    for other in 0..world.nodes.len() + PODS {
        let (from, to) = if sends_are_lost {
            (node, other)
        } else {
            (other, node)
        };
        if other != node && world.rng.random_range(0..3) > 0 {
            world.faults.blocked_until[from][to] = until;
        }
    }
}

/// Separates all nodes from each other. The links return one after the other, in random order.
fn isolate_all_nodes(world: &mut World) {
    for node in 0..world.nodes.len() {
        let until = world.random_end(3_000);
        world.partition(&BTreeSet::from([node]), until);
    }
}

/// The leader looks dead to the other nodes, but goes on serving its sidecars.
fn proxy_restart(world: &mut World) {
    let leader = world.leader_or_random_node();
    world.faults.refusing_until[leader] = world.random_end(1_000);
    world.close_peer_connections(leader);
}

/// The followers replace the leader while their last replies to it are on their way. Somebody reads from the old leader
/// just before these replies arrive, one follower's after the other's.
pub fn late_replies(world: &mut World) {
    let (leader, now) = (world.leader_or_random_node(), world.now_us);
    let read_at = now + world.rng.random_range(250_000..500_000);
    let mut arrival = read_at;
    for follower in (0..world.nodes.len()).filter(|node| *node != leader) {
        arrival += world.rng.random_range(20_000..60_000);
        world.faults.replies_held_until[follower][leader] = arrival;
    }
    let later: [(u64, usize, FaultStep); 2] = [
        (now + 50_000, leader, |world, leader| {
            cut_off_leader(world, leader, world.now_us + 1_000_000)
        }),
        (read_at, leader, World::read_at_node),
    ];
    world.faults.planned.extend(later);
}

/// A firewall rejects the connections between the leader and the other nodes, which therefore replace it at once.
fn reject_leader(world: &mut World) {
    let (leader, until) = (world.leader_or_random_node(), world.random_end(8_000));
    cut_off_leader(world, leader, until);
}

/// The node looks dead to the others, and learns nothing of their election.
fn cut_off_leader(world: &mut World, leader: usize, until: u64) {
    world.faults.refusing_until[leader] = until;
    world.close_peer_connections(leader);
    for follower in (0..world.nodes.len()).filter(|node| *node != leader) {
        world.faults.blocked_until[leader][follower] = until;
    }
}

fn slow_network(world: &mut World) {
    let endpoint = world.rng.random_range(0..world.nodes.len() + PODS);
    world.faults.slow_until[endpoint] = world.random_end(4_000);
}

fn message_loss(world: &mut World) {
    world.faults.lossy_until = world.random_end(4_000);
}

fn message_duplication(world: &mut World) {
    world.faults.duplicating_until = world.random_end(4_000);
}

fn slow_disk(world: &mut World) {
    let node = world.random_node();
    world.nodes[node].disk_slow_until = world.random_end(4_000);
}

fn failing_disk(world: &mut World) {
    let node = world.random_node();
    world.nodes[node].next_fsync_fails = world.nodes[node].is_up();
}

/// To a random node, or to the best successor.
fn leader_transfer(world: &mut World) {
    let (leader, to) = (world.leader_or_random_node(), world.random_node());
    let to = (to != leader).then_some(world.nodes[to].member.node_id);
    world.nodes[leader].spawn_change(async move |manager| {
        // The transfer may fail.
        manager.transfer_leadership(to).await.ok();
    });
}

fn snapshot(world: &mut World) {
    let node = world.random_node();
    world.nodes[node].spawn_request(async move |group| {
        group.raft().trigger().snapshot().await.ok();
    });
}

/// The end of an upgrade. From then on, the table behaves as in the newest version.
fn finalize(world: &mut World) {
    world.raise_table_version(version::NEWEST);
}

fn isolate_pod(world: &mut World) {
    let pod = world.nodes.len() + world.rng.random_range(0..PODS);
    let until = world.random_end(8_000);
    for node in 0..world.nodes.len() {
        world.faults.block_link(pod, node, until);
    }
}

fn pause_pod(world: &mut World) {
    let pod = world.rng.random_range(0..PODS);
    world.pods[pod].paused_until = world.random_end(6_000);
}

/// Most addresses in `--core` lead to another cluster for a while, but the sidecar still reaches its own.
fn contradict_pod(world: &mut World) {
    let (number, until) = (world.rng.random_range(0..PODS), world.random_end(3_000));
    let pod = &mut world.pods[number];
    if pod.paused_until <= world.now_us {
        let outage = Outage::WrongCluster {
            ours: "ours".into(),
            node: "other:5626".into(),
            answers: "".into(),
        };
        pod.change(world.now_us, |manager, now| {
            manager.set_contradiction(now, Some(outage));
            assert_eq!(manager.mode(now), SidecarMode::ReadOnly);
        });
        world.faults.contradicted_until[number] = Some(until);
    }
}

/// Kills a sidecar. The next process continues with its saved state.
fn restart_pod(world: &mut World) {
    let pod = world.rng.random_range(0..PODS);
    let resumed = restart_process(world, pod, None);
    world.coverage.add("resumed_claims", resumed as u64);
}

/// Replaces a pod by a new one without saved state.
fn replace_pod(world: &mut World) {
    let pod = world.rng.random_range(0..PODS);
    let seed = world.rng.random();
    restart_process(world, pod, Some(seed));
}

/// Returns how many granted claims the new process has resumed. With a `seed`, it starts without saved state.
pub fn restart_process(world: &mut World, pod: usize, seed: Option<[u8; 32]>) -> usize {
    let links = world.pods[pod].links.clone().into_iter().enumerate();
    for (node, link) in links {
        if let Some(number) = link.stream {
            world.close_stream(crate::node::StreamId { pod, node, number });
        }
    }
    world
        .model
        .record_restart(world.now_us, pod, seed.is_some());
    let resumed = world.pods[pod].restart(world.now_us, seed);
    world.pods[pod].paused_until = world.random_end(1_500);
    resumed
}
