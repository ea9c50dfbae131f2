//! The two phases without faults. The cluster forms at the beginning, and recovers from all faults at the end.

use std::collections::BTreeSet;

use sidelock::sidecar::service::SidecarMode;
use sidelock::table::id::SessionId;

use crate::coverage::Coverage;
use crate::node::Node;
use crate::world::{PODS, World};

/// Timeouts for both phases, in microseconds.
const FORM_TIMEOUT_US: u64 = 20_000_000;
const RECOVERY_TIMEOUT_US: u64 = 60_000_000;

impl World {
    /// Runs until the cluster serves all sidecars.
    pub fn form_cluster(&mut self) {
        let end = self.now_us + FORM_TIMEOUT_US;
        while !self.all_sidecars_serve() {
            assert!(self.now_us < end, "the cluster did not form");
            self.restart_nodes();
            self.step();
        }
    }

    /// Runs until all founders have applied the version.
    pub fn reach_table_version(&mut self, version: u32) {
        let end = self.now_us + FORM_TIMEOUT_US;
        let lacks_it =
            |node: &Node| node.table(|table, _| table.counters().table_version) < Some(version);
        self.raise_table_version(version);
        while self.nodes[..self.founders].iter().any(lacks_it) {
            assert!(
                self.now_us < end,
                "the table did not reach version {version}"
            );
            self.step();
        }
    }

    pub fn all_sidecars_serve(&self) -> bool {
        let mut modes = self
            .pods
            .iter()
            .map(|pod| pod.manager.mode(pod.clock(self.now_us)));
        let attached = self.pods.iter().all(|pod| {
            let view = pod.manager.mode_view(pod.clock(self.now_us));
            view.sessions[0].session_id.is_some() && pod.drain.is_none()
        });
        attached && modes.all(|mode| mode == SidecarMode::Normal)
    }

    pub fn end_faults(&mut self) {
        self.faults.end_all();
        for node in &mut self.nodes {
            node.paused_until = 0;
            node.disk_slow_until = 0;
            node.disk.set_sync_time(None);
            node.next_fsync_fails = false;
        }
        for pod in &mut self.pods {
            pod.paused_until = 0;
        }
    }

    /// Ends all faults, and lets all apps end. Then all members must soon have the same lock table, without claims and
    /// without sessions of replaced pods.
    pub fn check_recovery(&mut self) {
        self.end_faults();
        let end = self.now_us + RECOVERY_TIMEOUT_US;
        loop {
            self.restart_nodes();
            self.step();
            for pod in 0..PODS {
                while !self.pods[pod].claims.is_empty() {
                    self.release(pod, 0);
                }
            }
            let mut managers = self.pods.iter().map(|pod| &pod.manager);
            if self.apps.have_ended()
                && managers.all(|it| it.live_claims() == 0 && it.is_idle())
                && self.all_sidecars_serve()
                && self.has_settled_members()
                && self.is_replicated()
                && self.has_no_leftovers()
            {
                break;
            }
            assert!(
                self.now_us < end,
                "the cluster did not recover: {}",
                self.describe()
            );
        }
        self.compare_tables();
        self.check_answers();
    }

    /// Whether all members have applied the same entries.
    fn is_replicated(&self) -> bool {
        let Some(leader) = self.nodes.iter().find(|node| node.serves()) else {
            return false;
        };
        let members = leader.running().map(|running| {
            let raft = running.group.raft();
            let learners = raft.learner_ids();
            raft.voter_ids().chain(learners).collect::<Vec<_>>()
        });
        let members = members.unwrap_or_default();
        let members = self
            .nodes
            .iter()
            .filter(|node| members.contains(&node.id()));
        let indexes: Vec<_> = members.map(|node| node.table(|_, index| index)).collect();
        indexes.windows(2).all(|pair| pair[0] == pair[1])
    }

    /// Whether the leader's lock table has no claims, and no sessions except those of the current sidecars.
    fn has_no_leftovers(&self) -> bool {
        let current = self.pods.iter().filter_map(|pod| {
            let view = pod.manager.mode_view(pod.clock(self.now_us));
            view.sessions[0].session_id.map(SessionId)
        });
        let current: BTreeSet<_> = current.collect();
        let leader = self.nodes.iter().find(|node| node.serves());
        let no_leftovers = leader.and_then(|node| {
            node.table(|table, _| {
                // Unused delegations may remain.
                let has_claims = |session| {
                    let mut claims = table.claims_of(session);
                    claims.any(|(claim, _)| table.delegation_state(claim).is_none())
                };
                let mut sessions = table.sessions();
                sessions.all(|(session, _)| current.contains(&session) && !has_claims(session))
            })
        });
        no_leftovers.unwrap_or(false)
    }

    /// The state of all sidecars and nodes, for the error message.
    fn describe(&self) -> String {
        let pods = self.pods.iter().map(|pod| {
            let now = pod.clock(self.now_us);
            let claims = pod.manager.list_claims(now, 100, None).items;
            (pod.manager.mode_view(now), pod.manager.is_idle(), claims)
        });
        let nodes = self.nodes.iter().map(|node| {
            let leadership = node.running();
            let leadership = leadership.map(|running| running.group.leadership().borrow().clone());
            let sessions = node.table(|table, _| {
                let sessions = table.sessions().map(|(id, session)| (id, session.clone()));
                sessions.collect::<Vec<_>>()
            });
            let index = node.table(|_, index| index);
            (node.is_up(), index, leadership, sessions)
        });
        let (pods, nodes): (Vec<_>, Vec<_>) = (pods.collect(), nodes.collect());
        format!("{pods:#?}\n{nodes:#?}")
    }

    pub fn coverage(&mut self) -> Coverage {
        self.coverage.add("expired_claims", self.expired_claims);
        self.coverage.add("updates", self.data.updates());
        self.coverage.add("updates_refused", self.data.refused());
        let lost = self.data.lost_without_tokens();
        self.coverage.add("lost_without_tokens", lost);
        self.coverage.clone()
    }
}
