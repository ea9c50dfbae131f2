//! Checks that a connected majority serves. After random faults, a random quorum is healed, and the other nodes get faults that
//! never end. The method is that of TigerBeetle's simulator.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use rand::RngExt;
use rand::seq::SliceRandom;
use sidelock::core::raft_types::{LogId, is_quorum};
use sidelock::sidecar::service::{ClaimRequest, ClaimState};
use sidelock::table::claim::{LockRequest, Mode};
use sidelock::table::id::LockName;

use crate::node::Node;
use crate::node_settings::Rules;
use crate::restored::QUARANTINE_US;
use crate::world::{PODS, STEP_US, World};

/// The guarantee of docs/safety.md, in microseconds.
const GRANT_WITHIN_US: u64 = 10_000_000;
/// A leader that serves when the faults begin could lose its quorum only later.
const SECOND_CHECK_AFTER_US: u64 = 3_000_000;
/// Steps between two tries of a lock.
const TRY_EVERY: u64 = 20;
const NEVER: u64 = u64::MAX / 2;

/// The memberships that may decide the next election: the last committed one, and later ones in any log.
#[derive(Default)]
pub struct PossibleVoters {
    committed: Option<LogId>,
    voter_sets: BTreeMap<Option<LogId>, Vec<BTreeSet<u64>>>,
    /// The nodes that have had a membership. At first, only one node has the state of a backup.
    initialized: BTreeSet<u64>,
}

impl PossibleVoters {
    pub fn record(&mut self, node: &Node) {
        let Some(running) = node.running() else {
            return;
        };
        let metrics = running.group.raft().server_metrics();
        let metrics = metrics.borrow_watched();
        let (latest, committed) = (
            &metrics.membership_config,
            &metrics.committed_membership_config,
        );
        self.committed = self.committed.max(*committed.log_id());
        if !latest.get_joint_config().is_empty() {
            self.initialized.insert(node.id());
        }
        for membership in [latest, committed] {
            let known = self.voter_sets.entry(*membership.log_id());
            known.or_insert_with(|| membership.get_joint_config().clone());
        }
    }

    /// Just after a restore, no node has reported a membership with voters yet. Any node may then be needed.
    fn is_quorum(&self, ids: &BTreeSet<u64>) -> bool {
        let reported = self.voter_sets.range(self.committed..);
        let mut possible = reported.filter(|(_, sets)| !sets.is_empty()).peekable();
        possible.peek().is_some()
            && !self.initialized.is_disjoint(ids)
            && possible.all(|(_, voter_sets)| is_quorum(voter_sets, |id| ids.contains(id)))
    }
}

impl World {
    /// Panics unless the healed quorum grants in time, and ends a joint membership.
    pub fn check_liveness(&mut self) {
        let healed = self.choose_quorum();
        self.end_faults();
        self.operator.is_away = true;
        self.operator.interrupt();
        let others = (0..self.nodes.len()).filter(|node| !healed.contains(node));
        let faults: Vec<_> = others
            .map(|node| (node, self.break_for_ever(node)))
            .collect();
        let situation = format!("nodes {healed:?} are healed, and the others have {faults:?}");
        let began = self.now_us;
        self.await_grant(&situation);
        while self.now_us < began + SECOND_CHECK_AFTER_US {
            self.restart_nodes();
            self.step();
        }
        self.await_grant(&situation);
        self.operator.is_away = false;
    }

    /// A random quorum from which no node can be left out.
    fn choose_quorum(&mut self) -> BTreeSet<usize> {
        let mut order: Vec<usize> = (0..self.nodes.len()).collect();
        order.shuffle(&mut self.rng);
        let mut chosen: BTreeSet<usize> = order.iter().copied().collect();
        for node in order {
            let rest = chosen.iter().filter(|it| **it != node);
            let rest = rest.map(|it| self.nodes[*it].id()).collect();
            if self.possible_voters.is_quorum(&rest) {
                chosen.remove(&node);
            }
        }
        chosen
    }

    fn break_for_ever(&mut self, node: usize) -> String {
        match self.rng.random_range(0..10) {
            0..3 => self.kill(node, NEVER),
            3 => self.nodes[node].paused_until = NEVER,
            4..7 => return self.break_links(node),
            7 => self.faults.slow_until[node] = NEVER,
            8 => self.faults.drop_calls_to(node, NEVER),
            _ => {
                let sync_time = Duration::from_secs([1, 3_600][self.rng.random_range(0..2)]);
                self.nodes[node].disk.set_sync_time(Some(sync_time));
                return format!("syncs of {sync_time:?}");
            }
        }
        self.describe_fault(node).to_owned()
    }

    /// Each link of the node works, or fails in one direction or in both.
    fn break_links(&mut self, node: usize) -> String {
        let mut blocked = Vec::new();
        for other in (0..self.nodes.len()).filter(|other| *other != node) {
            let links = [(node, other), (other, node)];
            blocked.extend(
                &links[[0..0, 0..0, 0..1, 1..2, 0..2][self.rng.random_range(0..5)].clone()],
            );
        }
        for (from, to) in &blocked {
            self.faults.block_one_way(*from, *to, NEVER);
        }
        format!("blocked links {blocked:?}")
    }

    fn describe_fault(&self, node: usize) -> &'static str {
        match &self.nodes[node] {
            it if it.paused_until == NEVER => "a pause",
            _ if self.faults.down_until[node] >= NEVER => "no process",
            _ if self.faults.slow_until[node] == NEVER => "a slow network",
            _ => "a blocked port",
        }
    }

    fn await_grant(&mut self, situation: &str) {
        let began = self.now_us;
        let prefix = format!("liveness-{began}-");
        let mut tries = Vec::new();
        let mut has_granted = false;
        let mut quarantined_us = 0;
        while !(has_granted && self.has_left_joint_membership()) {
            let waited = self.now_us - began;
            assert!(
                waited < GRANT_WITHIN_US + quarantined_us.min(QUARANTINE_US),
                "at {}: {} although {situation}: {}",
                self.now_us,
                if has_granted {
                    "the membership stays joint"
                } else {
                    "no grant"
                },
                self.describe_leadership()
            );
            if !has_granted {
                tries.push(self.try_lock(&format!("{prefix}{waited}")));
            }
            for _ in 0..TRY_EVERY {
                self.restart_nodes();
                self.step();
            }
            if self.serves_in_quarantine() {
                quarantined_us += TRY_EVERY * STEP_US;
            }
            if !has_granted && tries.iter().any(|(pod, id)| self.is_granted(*pod, id)) {
                has_granted = true;
                let seconds = (waited + TRY_EVERY * STEP_US).div_ceil(1_000_000);
                println!("a grant after {waited} µs; {situation}");
                self.coverage.add(&format!("grant_within_{seconds}s"), 1);
            }
        }
    }

    /// A random pod tries a lock. Returns the pod and the claim id.
    pub fn try_lock(&mut self, name: &str) -> (usize, String) {
        let (pod, id) = (self.rng.random_range(0..PODS), self.apps.next_id());
        let request = ClaimRequest {
            locks: vec![LockRequest {
                name: LockName::parse(name).expect("a name"),
                mode: Mode::Exclusive,
            }],
            ttl: Duration::from_secs(600),
            ..ClaimRequest::default()
        };
        self.claim(pod, id.clone(), request);
        (pod, id.as_str().to_owned())
    }

    pub fn is_granted(&self, pod: usize, id: &str) -> bool {
        let pod = &self.pods[pod];
        let claims = pod
            .manager
            .list_claims(pod.clock(self.now_us), 10_000, None);
        let mut granted = claims
            .items
            .iter()
            .filter(|it| it.state == ClaimState::Granted);
        granted.any(|it| it.claim_id.as_str() == id)
    }

    fn has_left_joint_membership(&self) -> bool {
        let running = self.nodes.iter().filter(|it| it.paused_until != NEVER);
        let mut memberships = running
            .filter(|it| it.serves())
            .filter_map(Node::memberships);
        memberships.any(|[latest, _]| latest.get_joint_config().len() == 1)
    }

    fn describe_leadership(&self) -> String {
        let nodes = self.nodes.iter().enumerate().map(|(number, node)| {
            let state = node.running().map(|running| {
                let observation = running.manager.policy().read(|it| it.observation().clone());
                format!("{:?} {observation:?}", running.group.last_commit())
            });
            let rules: Rules = node.settings.rules();
            format!("\nnode {number} ({}), {rules:?}: {state:?}", node.id())
        });
        nodes.collect()
    }
}

#[test]
fn the_membership_of_an_empty_node_makes_no_quorum() {
    let mut voters = PossibleVoters::default();
    voters.voter_sets.insert(None, Vec::new());
    assert!(!voters.is_quorum(&BTreeSet::new()));
}
