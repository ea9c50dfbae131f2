//! The policies' `max_claims` in the reference model, and random commands that make it matter. All sidecars have one identity.

use std::collections::BTreeSet;
use std::sync::Arc;

use sidelock_table::claim::LockRequest;
use sidelock_table::command::Command;
use sidelock_table::id::ClaimRef;
use sidelock_table::reply::Refusal;
use sidelock_table::version::NEWEST;

use super::durable_schedule::below;
use super::reference_model::ReferenceModel;
use super::schedule::RandomNumbers;

/// Gives most policies a quota, and finalizes the table at some point.
pub fn with_quota(mut command: Command, step: u64) -> Command {
    let random = &mut RandomNumbers::new(step.rotate_left(32));
    if let Command::SetPolicy {
        policy: Some(policy),
        ..
    } = &mut command
    {
        policy.claims_max = random.percent(80).then(|| 1 + below(random, 4));
    }
    match random.percent(2) {
        true => Command::SetTableVersion(NEWEST),
        false => command,
    }
}

impl ReferenceModel {
    /// The prefix and the quota of each policy of these locks that has one.
    fn quotas(&self, locks: &[LockRequest]) -> BTreeSet<(Arc<str>, u32)> {
        let policies = locks.iter().filter_map(|it| self.policy(&it.name));
        let quotas = policies.filter_map(|(prefix, it)| Some((prefix.clone(), it.claims_max?)));
        quotas.collect()
    }

    /// Why there is no room for this claim beside the others.
    pub fn quota_refusal(&self, name: ClaimRef, locks: &[LockRequest]) -> Option<Refusal> {
        let live = self.claims.iter().map(|claim| claim.name);
        let names = live.chain(self.pending.iter().map(|pending| pending.name));
        let others = names.filter(|other| *other != name);
        let counted: Vec<_> = others.filter_map(|it| self.counted.get(&it)).collect();
        let mut quotas = self.quotas(locks).into_iter();
        let (policy_prefix, claims_max) = quotas.find(|(prefix, claims_max)| {
            counted.iter().filter(|it| it.contains(prefix)).count() >= *claims_max as usize
        })?;
        Some(Refusal::TooManyClaims {
            claims_max,
            policy_prefix,
        })
    }

    /// While it exists, the claim counts under the policies that have a quota now.
    pub fn count_claim(&mut self, name: ClaimRef, locks: &[LockRequest]) {
        let prefixes = self.quotas(locks).into_iter().map(|(prefix, _)| prefix);
        self.counted.insert(name, prefixes.collect());
    }
}
