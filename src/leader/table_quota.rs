//! The quota of the lock table. The leader's setting counts: it proposes the command that gives the table this quota.

use std::time::Duration;

use sidelock_platform::clock::Instant;
use sidelock_table::Table;
use sidelock_table::command::Command;
use sidelock_table::version::Feature;

/// The default quota is this part of a node's memory limit. While a node installs a snapshot, it has two tables with their
/// history, and the buffers of the database.
const MEMORY_LIMIT_DIVISOR: u64 = 4;
/// The default without a memory limit.
pub const QUOTA_DEFAULT: u64 = 1 << 30;
/// How often the quota is proposed until the table has it.
const PROPOSAL_INTERVAL: Duration = Duration::from_secs(2);

pub fn default_quota(memory_limit: Option<u64>) -> u64 {
    memory_limit.map_or(QUOTA_DEFAULT, |limit| limit / MEMORY_LIMIT_DIVISOR)
}

/// Decides when the leader proposes its quota.
#[derive(Debug, Default)]
pub(crate) struct QuotaSetter {
    pub(crate) wanted: Option<u64>,
    in_force: Option<u64>,
    /// Whether all nodes know [`Command::SetQuota`].
    knows_command: bool,
    last_proposal: Option<Instant>,
}

impl QuotaSetter {
    /// Call it after each entry.
    pub(crate) fn record_table(&mut self, table: &Table) {
        self.in_force = table.quota_bytes();
        self.knows_command = table.has(Feature::Quota);
    }

    pub(crate) fn due_command(&mut self, now: Instant) -> Option<Command> {
        let has_waited = |at: Instant| now.since(at) >= PROPOSAL_INTERVAL;
        let is_needed = self.knows_command && self.in_force != self.wanted;
        if !is_needed || !self.last_proposal.is_none_or(has_waited) {
            return None;
        }
        self.last_proposal = Some(now);
        let bytes = self.wanted.unwrap_or(0);
        Some(Command::SetQuota { bytes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_gets_the_leaders_quota_only_if_all_nodes_know_the_command() {
        let at = |seconds| Instant::from_boot(Duration::from_secs(seconds));
        let mut setter = QuotaSetter {
            wanted: Some(7),
            ..QuotaSetter::default()
        };
        let mut table = Table::default();
        table.apply(1, &Command::SetTableVersion(2));
        setter.record_table(&table);
        assert_eq!(setter.due_command(at(0)), None);
        table.apply(2, &Command::SetTableVersion(3));
        setter.record_table(&table);
        let command = setter.due_command(at(0)).unwrap();
        assert_eq!(setter.due_command(at(1)), None);
        table.apply(3, &command);
        setter.record_table(&table);
        assert_eq!(table.quota_bytes(), Some(7));
        assert_eq!(setter.due_command(at(9)), None);
    }
}
