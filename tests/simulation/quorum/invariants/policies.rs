//! A change of the policies takes effect. Once a pod has been [served](crate::connections) for [`APPLIED_WITHIN_US`], its
//! sidecar has the cluster's policy for each of its locks, and no delegation that a policy forbids.

use sidelock::table::Table;
use sidelock::table::apply::policy::longest_prefix;
use sidelock::table::command::PolicySet;

use crate::apps::plan::all_locks;
use crate::connections::Connections;
use crate::pod::Pod;

const APPLIED_WITHIN_US: u64 = 1_500_000;

/// The cluster's policies, and since when it has had them.
#[derive(Default)]
pub struct PolicyCheck {
    policies: PolicySet,
    since: u64,
}

impl PolicyCheck {
    /// Call this in each step. Otherwise it misses a change that is soon undone, which the pods do see.
    pub fn observe(&mut self, now: u64, table: &Table) {
        if !table.policies().eq(&self.policies) {
            let policies = table
                .policies()
                .map(|(prefix, it)| (prefix.clone(), it.clone()));
            (self.policies, self.since) = (policies.collect(), now);
        }
    }

    /// Returns the number of pods that were checked.
    pub fn run(
        &self,
        now: u64,
        table: &Table,
        pods: &[Pod],
        connections: &Connections,
    ) -> Result<u64, String> {
        let is_due = |pod: &&Pod| {
            self.since > 0
                && self.since.max(connections.served_since(pod.number)) + APPLIED_WITHIN_US < now
        };
        pods.iter()
            .filter(is_due)
            .map(|pod| check_pod(now, table, pod).map(|()| 1))
            .sum()
    }
}

fn check_pod(now: u64, table: &Table, pod: &Pod) -> Result<(), String> {
    let (number, copy) = (pod.number, pod.policies.all().unwrap_or_default());
    let session = pod.manager.mode_view(pod.clock(now)).sessions[0].session_id;
    for name in all_locks().flat_map(|it| pod.config.name_prefix.add(&it)) {
        let policy = table.policy_of(&name);
        if longest_prefix(&copy, name.as_str()) != policy {
            return Err(format!(
                "{name} has the policy {policy:?}, but pod {number} has {copy:?}"
            ));
        }
        let is_forbidden =
            policy.is_some_and(|(_, it)| it.delegation_disabled || it.claims_max.is_some());
        let mut holders = table
            .lock(&name)
            .into_iter()
            .flat_map(|it| it.holders.claims());
        if is_forbidden
            && holders
                .any(|it| Some(it.session.0) == session && table.delegation_state(*it).is_some())
        {
            return Err(format!(
                "{name} stays delegated to pod {number} despite {policy:?}"
            ));
        }
    }
    Ok(())
}
