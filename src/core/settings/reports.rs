//! The last known settings of each voter, which nodes pass on to each other.
//!
//! A voter that is down counts with its last report. Nodes that remembered different reports could each find themselves in
//! the minority, and none would lead. So reports have numbers, and the greatest one spreads.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message;

use super::eligibility::Voters;
use super::setting::Setting;
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_wire::disk::{VoterReport, VoterSettings};
use sidelock_wire::v1::{NodeSettings, NumberedSettings};

#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct VoterReports {
    /// The part that is stored, so that a node that restarts without rules knows at once that it lacks them.
    pub stored: VoterSettings,
    own_id: u64,
    own: NodeSettings,
}

impl VoterReports {
    pub fn new(stored: VoterSettings, own: NodeSettings) -> Self {
        let mut reports = Self {
            stored,
            ..Self::default()
        };
        reports.set_own(own);
        reports
    }

    pub fn own(&self) -> &NodeSettings {
        &self.own
    }

    pub fn set_own(&mut self, own: NodeSettings) {
        self.own = NodeSettings {
            rules_in_force: Setting::Rules.is_set_in(&own) && self.stored.require_rules,
            ..own
        };
        let report = self.stored.own.get_or_insert_default();
        observe(report, Some(&self.own));
    }

    /// Forgets nodes that no longer vote. A new voter counts with its last answer.
    pub fn set_voters(
        &mut self,
        own_id: u64,
        voters: &BTreeSet<u64>,
        answers: &BTreeMap<u64, NodeSettings>,
    ) {
        (self.own_id, self.stored.includes_self) = (own_id, voters.contains(&own_id));
        self.stored.others.retain(|id, _| voters.contains(id));
        for id in voters.iter().filter(|id| **id != own_id) {
            let first = || VoterReport {
                settings: answers.get(id).cloned(),
                number: 0,
            };
            self.stored.others.entry(*id).or_insert_with(first);
        }
    }

    /// What this node passes on, by Raft id.
    pub fn numbered(&self) -> BTreeMap<u64, NumberedSettings> {
        let own = self.stored.own.as_ref().map(|it| (&self.own_id, it));
        let reports = self.stored.others.iter().chain(own);
        let numbered = reports.map(|(id, it)| {
            let (number, settings) = (it.number, it.settings.clone());
            (*id, NumberedSettings { number, settings })
        });
        numbered.collect()
    }

    /// A member has answered with its own settings, and with the reports that it knows.
    pub fn record_answer(
        &mut self,
        id: u64,
        settings: Option<&NodeSettings>,
        relayed: BTreeMap<u64, NumberedSettings>,
    ) {
        for (voter, NumberedSettings { number, settings }) in relayed {
            let is_relayed = voter != id && voter != self.own_id;
            if let Some(known) = self.report_mut(voter)
                && !(is_relayed && mutants::is_active(Mutant::SettingsNotRelayed))
            {
                adopt_if_later(known, VoterReport { settings, number });
            }
        }
        if let Some(known) = self.stored.others.get_mut(&id) {
            observe(known, settings);
        }
        // The others may remember a report whose number this node has lost in a crash.
        self.set_own(self.own.clone());
    }

    /// Decides anew whether the cluster requires access rules. Returns whether it has stopped to.
    pub fn review_rules(&mut self) -> bool {
        let require_rules = self.voters().require_rules();
        let required_before = std::mem::replace(&mut self.stored.require_rules, require_rules);
        self.set_own(self.own.clone());
        required_before && !require_rules
    }

    pub fn voters(&self) -> Voters {
        let others = self.stored.others.values().map(|it| it.settings.clone());
        let own = self.stored.includes_self.then(|| Some(self.own.clone()));
        Voters(others.chain(own).collect())
    }

    fn report_mut(&mut self, id: u64) -> Option<&mut VoterReport> {
        match id == self.own_id {
            true => self.stored.own.as_mut(),
            false => self.stored.others.get_mut(&id),
        }
    }
}

/// What a node has seen for itself is later than all that it has heard.
fn observe(known: &mut VoterReport, settings: Option<&NodeSettings>) {
    if known.settings.as_ref() != settings {
        known.settings = settings.cloned();
        known.number = known.number.saturating_add(1);
    }
}

/// Two nodes can give one number to different reports. Their bytes then decide, so that all nodes choose the same.
fn adopt_if_later(known: &mut VoterReport, other: VoterReport) {
    let order = |it: &VoterReport| (it.number, it.encode_to_vec());
    if *known != other && order(known) < order(&other) {
        *known = other;
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::seq::SliceRandom;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn settings(rules: u8) -> NodeSettings {
        let values = [Setting::Authorities, Setting::Rules].map(|it| it.name().to_owned());
        let values = values.into_iter().zip(["ca".to_owned(), rules.to_string()]);
        NodeSettings {
            values: values.collect(),
            ..NodeSettings::default()
        }
    }

    fn start(id: usize, stored: VoterSettings, rules: u8) -> VoterReports {
        let mut node = VoterReports::new(stored, settings(rules));
        node.set_voters(id as u64, &(0..5).collect(), &BTreeMap::new());
        node
    }

    fn poll(nodes: &mut [VoterReports], caller: usize, id: usize) {
        let (own, relayed) = (nodes[id].own().clone(), nodes[id].numbered());
        nodes[caller].record_answer(id as u64, Some(&own), relayed);
        nodes[caller].review_rules();
    }

    #[test]
    fn any_three_of_five_nodes_agree_on_one_that_may_lead_whatever_they_remember() {
        for seed in 0..300 {
            let mut rng = StdRng::seed_from_u64(seed);
            let first = |id| start(id, VoterSettings::default(), 0);
            let mut nodes: Vec<_> = (0..5).map(first).collect();
            let mut disks = vec![VoterSettings::default(); 5];
            for _ in 0..60 {
                let (one, other) = (rng.random_range(0..5), rng.random_range(0..5));
                match rng.random_range(0..10) {
                    0 => nodes[one].set_own(settings(rng.random_range(0..2))),
                    1 => disks[one] = nodes[one].stored.clone(),
                    2 => nodes[one] = start(one, disks[one].clone(), rng.random_range(0..2)),
                    _ if one != other => poll(&mut nodes, one, other),
                    _ => {}
                }
            }
            let mut ids = [0, 1, 2, 3, 4];
            ids.shuffle(&mut rng);
            let [a, b, c, ..] = ids;
            for (caller, id) in [(a, b), (a, c), (b, a), (b, c), (c, a), (c, b)].repeat(3) {
                poll(&mut nodes, caller, id);
            }
            let may_lead = |id: usize| nodes[id].voters().obstacle_for(nodes[id].own()).is_none();
            assert!([a, b, c].into_iter().any(may_lead), "seed {seed}");
            assert_eq!(nodes[a].numbered(), nodes[b].numbered(), "seed {seed}");
        }
    }
}
