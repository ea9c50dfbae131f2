//! All disks are lost, and a new cluster starts from a backup. Messages and sidecars of the old cluster are still on their way.

use std::collections::BTreeMap;

use sidelock::core::raft_types::{Member, Membership};
use sidelock::core::storage::state_machine::InitialState;
use sidelock::table::Table;
use sidelock::table::apply::restore::RestorePoint;

use crate::liveness::PossibleVoters;
use crate::node::Node;
use crate::world::{STEP_US, World};

/// Steps between two backups.
const BACKUP_EVERY: u64 = 400;
/// Longer than the session TTL of the sidecars and the leases of durable claims.
pub const QUARANTINE_US: u64 = 7_000_000;
/// The old cluster grants fewer tokens between two backups.
const NUMBERS_SKIPPED: u64 = 1 << 20;

/// The last backup, and what followed from restores.
#[derive(Default)]
pub struct Restores {
    /// The id of the first cluster.
    first_id: String,
    backup: Option<(Table, u64)>,
    count: u64,
    /// Until then, apps may rely on promises of the old cluster about durable claims.
    quarantine_until: u64,
}

impl Restores {
    pub fn new(first_id: &str) -> Self {
        Self {
            first_id: first_id.to_owned(),
            ..Self::default()
        }
    }

    /// Until the next backup, the cluster is not restored.
    pub fn forget_backup(&mut self) {
        self.backup = None;
    }

    /// A node that is behind may not know yet that its cluster belongs to a fleet. `sidelock fleet add` refuses such a backup.
    pub fn forget_backup_without_fleet(&mut self) {
        let backup = self.backup.take();
        self.backup = backup.filter(|(table, _)| table.placement().fleet().is_some());
    }

    pub fn is_in_quarantine(&self, now_us: u64) -> bool {
        now_us < self.quarantine_until
    }
}

impl World {
    /// False until the sidecar has learned of the last restore.
    pub fn follows_cluster(&self, pod: usize) -> bool {
        *self.pods[pod].cluster_identity.id() == *self.nodes[0].cluster_id
    }

    /// Such a leader must refuse every claim.
    pub fn serves_in_quarantine(&self) -> bool {
        let is_closed = |table: &Table, _| table.closures().any(|(_, it)| it.reopens);
        let mut leaders = self.nodes.iter().filter(|it| it.serves());
        leaders.any(|it| it.table(is_closed) == Some(true))
    }

    /// Copies the table of any node now and then.
    pub fn write_backup(&mut self) {
        if self.steps.is_multiple_of(BACKUP_EVERY) {
            let copy = |node: &Node| node.table(|table, index| (table.clone(), index));
            // A node with a new disk refuses a backup.
            let copied = self
                .nodes
                .iter()
                .filter_map(copy)
                .find(|(_, index)| *index > 0);
            self.restores.backup = copied.or_else(|| self.restores.backup.take());
        }
    }

    pub fn restore_cluster(&mut self) {
        let Some((mut table, index)) = self.restores.backup.clone() else {
            return;
        };
        self.restores.count += 1;
        self.model.record_restore(self.now_us);
        let predecessor = self.nodes[0].cluster_id.clone();
        let cluster_id = format!("{}-{}", self.restores.first_id, self.restores.count);
        let counters = table.counters();
        let used = index.max(counters.last_token).max(counters.revision.0);
        let floor = used + NUMBERS_SKIPPED * self.restores.count;
        table.restore(&RestorePoint {
            predecessor: predecessor.into(),
            floor,
            clock_lead: 0,
            quarantine_ms: u32::try_from(QUARANTINE_US / 1_000).expect("some seconds"),
        });
        for node in 0..self.nodes.len() {
            self.crash(node);
            self.nodes[node].lose_disk(&cluster_id);
            self.faults.down_until[node] = self.now_us + STEP_US;
        }
        self.operator.forget_replacement();
        self.possible_voters = PossibleVoters::default();
        let members = self.nodes.iter().take(3).map(|node| node.member.clone());
        let members = members.map(|member| (member.raft_id(), member));
        let members: BTreeMap<u64, Member> = members.collect();
        let voters = members.keys().copied().collect();
        let membership = Membership::new(vec![voters], members).expect("each voter is a member");
        let state = InitialState {
            table,
            index: floor,
        };
        self.nodes[0].initial_state = Some((state, membership));
        // The backup of the old cluster must not be restored once more: its numbers would repeat.
        self.restores.backup = None;
        self.restores.quarantine_until = self.now_us + 2 * QUARANTINE_US;
    }
}
