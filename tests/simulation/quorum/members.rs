//! An operator changes the members with the real membership code, and changes the access rules of single nodes.

use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use rand::RngExt;
use sidelock::core::membership::change::MembershipManager;
use sidelock::core::membership::steps::UnfinishedChange;
use sidelock::core::raft_types::{DiskId, Member, Membership};
use tokio::task::AbortHandle;
use tokio::time::timeout;

use crate::node::Node;
use crate::node_settings::Rules;
use crate::world::World;

/// A cluster keeps this many voters, so that it survives the loss of a disk.
const VOTERS_MIN: usize = 3;
/// Steps between two looks of the operator at the cluster.
const LOOK_EVERY: u64 = 40;

#[derive(Default)]
pub struct Operator {
    /// The operator makes one request at a time.
    request: Option<AbortHandle>,
    /// The node that has lost its disk, until the cluster has replaced that.
    replaced: Option<usize>,
    pub is_away: bool,
}

#[derive(Clone, Copy)]
enum Request {
    Add,
    Promote,
    Remove,
    Replace,
}

impl Operator {
    pub fn interrupt(&mut self) {
        self.request.take().inspect(AbortHandle::abort);
    }

    pub fn forget_replacement(&mut self) {
        self.replaced = None;
    }

    fn is_busy(&self) -> bool {
        self.is_away || self.request.as_ref().is_some_and(|it| !it.is_finished())
    }
}

impl Node {
    /// The membership after the last change in this node's log, and after the last committed one.
    pub fn memberships(&self) -> Option<[Membership; 2]> {
        let metrics = self.running()?.group.raft().server_metrics();
        let metrics = metrics.borrow_watched();
        let (latest, committed) = (
            &metrics.membership_config,
            &metrics.committed_membership_config,
        );
        Some([latest, committed].map(|it| it.membership().clone()))
    }
}

impl World {
    /// Adds, promotes or removes a random node, or destroys its disk.
    pub fn change_members(&mut self) {
        let Some((leader, [latest, committed])) = self.leaders_memberships() else {
            return;
        };
        if self.operator.is_busy() || latest != committed {
            return;
        }
        let node = self.rng.random_range(0..self.nodes.len());
        let id = self.nodes[node].id();
        let is_whole = self.operator.replaced.is_none() && UnfinishedChange::of(&latest).is_none();
        let can_shrink = latest.voter_ids().count() > VOTERS_MIN && self.rng.random_bool(0.5);
        if is_retired(&latest, &self.nodes[node].member) {
            // A real node refuses to admit this disk again.
        } else if latest.get_node(&id).is_none() {
            self.send_request(leader, node, Request::Add);
        } else if latest.non_write_voter_ids().any(|it| it == id) && self.rng.random_bool(0.8) {
            self.send_request(leader, node, Request::Promote);
        } else if is_whole && can_shrink {
            self.send_request(leader, node, Request::Remove);
        } else if is_whole {
            self.operator.replaced = Some(node);
            self.give_new_disk(node);
            self.coverage.add("disks_lost", 1);
        }
    }

    /// Gives removed nodes new disks, and replaces a lost disk.
    pub fn continue_member_changes(&mut self) {
        if !self.steps.is_multiple_of(LOOK_EVERY) || self.operator.is_busy() {
            return;
        }
        let Some((leader, [latest, committed])) = self.leaders_memberships() else {
            return;
        };
        for node in 0..self.nodes.len() {
            if is_retired(&committed, &self.nodes[node].member) {
                self.give_new_disk(node);
                self.coverage.add("nodes_removed", 1);
            }
        }
        let Some(node) = self.operator.replaced else {
            return;
        };
        let id = self.nodes[node].id();
        if latest.get_node(&id).is_none() {
            self.send_request(leader, node, Request::Replace);
        } else if committed.get_node(&id).is_some() && UnfinishedChange::of(&committed).is_none() {
            self.operator.replaced = None;
            self.coverage.add("disks_replaced", 1);
        }
    }

    /// Whether the leader has finished all changes.
    pub fn has_settled_members(&self) -> bool {
        let memberships = self.leaders_memberships().map(|(_, it)| it);
        let is_settled = |it: &Membership| UnfinishedChange::of(it).is_none();
        self.operator.replaced.is_none() && memberships.is_some_and(|it| it.iter().all(is_settled))
    }

    /// A random node reloads its rules file, which has one of two contents.
    pub fn change_rules(&mut self) {
        let node = self.rng.random_range(0..self.nodes.len());
        let rules = Rules::File(self.rng.random());
        let settings = &self.nodes[node].settings;
        // A node that has no rules gets them only with a restart.
        if matches!(settings.rules(), Rules::File(_)) {
            settings.set_rules(rules);
        }
    }

    /// A random node restarts without its rules, or the node that has none gets them back.
    pub fn forget_rules(&mut self) {
        let has_none = |it: &Node| it.settings.rules() == Rules::Missing;
        let (node, rules) = match self.nodes.iter().position(has_none) {
            Some(node) => (node, Rules::File(false)),
            None => (self.rng.random_range(0..self.nodes.len()), Rules::Missing),
        };
        if self.nodes[node].settings.rules() != Rules::NoTls {
            self.kill(node, 100_000);
            self.nodes[node].settings.set_rules(rules);
        }
    }

    pub fn leaders_memberships(&self) -> Option<(usize, [Membership; 2])> {
        let leader = self.nodes.iter().position(Node::serves)?;
        Some((leader, self.nodes[leader].memberships()?))
    }

    fn give_new_disk(&mut self, node: usize) {
        self.kill(node, 200_000);
        let node = &mut self.nodes[node];
        node.lose_disk(&node.cluster_id.clone());
        node.member.incarnation += 1;
        node.member.disk_id = DiskId(node.id().into());
    }

    /// Half of the requests end early, as after a timeout.
    fn send_request(&mut self, leader: usize, node: usize, request: Request) {
        let member = self.nodes[node].member.clone();
        let patience = Duration::from_millis(match self.rng.random_bool(0.5) {
            true => self.rng.random_range(0..200),
            false => 5_000,
        });
        self.operator.request = self.nodes[leader].spawn_change(async move |manager| {
            // Each request may fail.
            timeout(patience, send(manager, member, request)).await.ok();
        });
    }
}

fn is_retired(membership: &Membership, disk: &Member) -> bool {
    let mut members = membership.nodes().map(|(_, member)| member);
    members.any(|it| it.retired.get(&disk.node_id) >= Some(&disk.incarnation))
}

async fn send(manager: MembershipManager, member: Member, request: Request) -> Option<()> {
    let node_id = member.node_id;
    if matches!(request, Request::Add | Request::Replace) {
        manager.add_learner(member).await.ok()?;
    }
    match request {
        Request::Add | Request::Promote => manager.promote(node_id).await.ok(),
        Request::Remove => manager.remove(node_id).await.ok(),
        Request::Replace => manager.finish_replacement(node_id).await.ok(),
    }
}
