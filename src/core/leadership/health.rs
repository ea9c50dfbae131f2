//! Compares the voters as leaders, by their disks and by the links between them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::delays::{Delay, FAILED, LIMPING_MIN};
use super::report::MemberReport;
use sidelock_mutants::{self as mutants, Mutant};

/// A successor must be faster by this factor, so that nodes that are about as slow do not take turns.
const SUCCESSOR_FACTOR: u32 = 4;
/// A quorum with this delay is still better than one whose calls fail. The cluster works with fsyncs of up to 2 s.
const WORKING_MAX: Duration = Duration::from_secs(3);

/// The voters, and the recent reports of all members. Those that do not answer have none.
#[derive(Debug, Clone, Default)]
pub struct VoterHealth {
    pub voter_sets: Vec<BTreeSet<u64>>,
    pub reports: BTreeMap<u64, MemberReport>,
    /// Whether this node leads, and has been without a quorum in its term.
    pub has_lost_quorum: bool,
}

/// Chooses one estimate of a delay.
type Estimate = fn(&Delay) -> Duration;
const LOW: Estimate = |delay| delay.low;
const HIGH: Estimate = |delay| delay.high;

impl VoterHealth {
    /// Whether a voter would be a clearly better leader, and may take over.
    pub fn should_replace(&self, leader: u64, voter: u64) -> bool {
        if mutants::is_active(Mutant::LimpingLeaderStays) {
            return false;
        }
        self.may_replace(leader, voter) && self.is_clearly_worse(leader, voter)
    }

    /// A voter that has just handed over must wait, unless the leader does not work at all, or has lost its quorum since.
    pub fn may_replace(&self, leader: u64, voter: u64) -> bool {
        let is_urgent = self.has_lost_quorum || self.is_hopeless(leader);
        let is_willing = |it: &MemberReport| it.is_measured && (is_urgent || !it.has_handed_over);
        self.reports.get(&voter).is_some_and(is_willing)
    }

    /// Whether a leader does not work at all.
    pub fn is_hopeless(&self, leader: u64) -> bool {
        self.delay_as_leader(leader) >= FAILED
    }

    pub fn voters(&self) -> impl Iterator<Item = u64> {
        self.voter_sets.iter().flatten().copied()
    }

    /// Whether `one` would hand the leadership to `other`.
    pub fn is_clearly_worse(&self, one: u64, other: u64) -> bool {
        let delay = self.delay_as_leader(one);
        let other_delay = self.estimate_as_leader(other, HIGH);
        // A failed call counts as only a second, which a slow disk on the other side would outweigh.
        let only_other_works = self.needs_failed_link(one, LOW)
            && !self.needs_failed_link(other, HIGH)
            && other_delay <= WORKING_MAX;
        only_other_works || delay >= LIMPING_MIN && delay >= other_delay * SUCCESSOR_FACTOR
    }

    /// The slowest disk that a quorum around this leader needs, with its Raft id.
    pub fn slowest_needed_disk(&self, leader: u64) -> Option<(Duration, u64)> {
        let needed = self.fastest_quorum(leader, LOW).into_iter();
        needed.map(|(_, id)| (self.disk(id).low, id)).max()
    }

    /// The delay of this voter's disk, or that of the fastest quorum around it. A slow disk that every quorum needs makes
    /// all voters equally bad: an election would only cost more of its fsyncs.
    pub fn delay_as_leader(&self, leader: u64) -> Duration {
        self.estimate_as_leader(leader, LOW)
    }

    pub fn disk(&self, id: u64) -> Delay {
        self.reports.get(&id).map(|it| it.disk).unwrap_or_default()
    }

    fn estimate_as_leader(&self, leader: u64, estimate: Estimate) -> Duration {
        let slowest = self.fastest_quorum(leader, estimate).into_iter().max();
        let slowest = slowest.map_or(Duration::ZERO, |(delay, _)| delay);
        slowest.max(estimate(&self.disk(leader)))
    }

    fn needs_failed_link(&self, leader: u64, estimate: Estimate) -> bool {
        let mut quorum = self.fastest_quorum(leader, estimate).into_iter();
        quorum.any(|(_, voter)| self.link(leader, voter, estimate) >= FAILED)
    }

    /// Both directions count: a node that nobody can call is of no use to sidecars, even if its own calls work.
    fn link(&self, one: u64, other: u64, estimate: Estimate) -> Duration {
        let call = |from: u64, to: u64| self.reports.get(&from)?.links.get(&to).map(estimate);
        call(one, other).max(call(other, one)).unwrap_or_default()
    }

    /// The delay and the Raft id of each voter of the fastest quorum around this leader.
    fn fastest_quorum(&self, leader: u64, estimate: Estimate) -> Vec<(Duration, u64)> {
        let rate = |&voter: &u64| {
            let link = self.link(leader, voter, estimate);
            // The slowest disk is of more use than a node that does not answer.
            (link >= FAILED, link.max(estimate(&self.disk(voter))), voter)
        };
        let majorities = self.voter_sets.iter().flat_map(|voters| {
            let mut rated: Vec<_> = voters.iter().map(rate).collect();
            rated.sort_unstable();
            rated.into_iter().take(voters.len() / 2 + 1)
        });
        majorities.map(|(_, delay, voter)| (delay, voter)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::ranking::{self, Candidate};
    use super::*;

    fn steady(ms: u64) -> Delay {
        let (low, high) = (Duration::from_millis(ms), Duration::from_millis(ms));
        Delay { low, high }
    }

    /// Node 1 leads. Delays are in milliseconds; each link has a caller and a receiver.
    fn health(disks: &[u64], links: &[(u64, u64, u64)]) -> VoterHealth {
        let reports = (1..).zip(disks).map(|(id, disk)| {
            let links = links.iter().filter(|(from, ..)| *from == id);
            let report = MemberReport {
                is_measured: true,
                disk: steady(*disk),
                links: links.map(|(_, to, ms)| (*to, steady(*ms))).collect(),
                ..MemberReport::default()
            };
            (id, report)
        });
        let reports: BTreeMap<_, _> = reports.collect();
        let voter_sets = vec![reports.keys().copied().collect()];
        VoterHealth {
            voter_sets,
            reports,
            has_lost_quorum: false,
        }
    }

    fn best(health: &VoterHealth) -> Option<u64> {
        let faster = health.voters().filter(|id| health.should_replace(1, *id));
        let candidates = faster.map(|id| Candidate {
            id,
            delay: health.delay_as_leader(id),
            ..Candidate::default()
        });
        ranking::best(candidates).map(|it| it.id)
    }

    fn successor(disks: &[u64], links: &[(u64, u64, u64)]) -> Option<u64> {
        best(&health(disks, links))
    }

    #[test]
    fn a_leader_with_a_clearly_slower_disk_hands_over_to_the_fastest_voter() {
        assert_eq!(successor(&[400, 9, 5], &[]), Some(2));
        assert_eq!(successor(&[400, 60, 5, 5, 5], &[]), Some(3));
        assert_eq!(successor(&[100, 1, 1], &[]), None);
        assert_eq!(successor(&[2_000, 900, 800], &[]), None);
        assert_eq!(successor(&[5, 2_000, 5], &[]), None);
    }

    #[test]
    fn voters_that_have_just_become_as_slow_do_not_succeed() {
        let mut health = health(&[2_000, 5, 5], &[]);
        for id in [2, 3] {
            health.reports.get_mut(&id).unwrap().disk.high = Duration::from_millis(900);
        }
        assert_eq!(best(&health), None);
    }

    #[test]
    fn a_slow_disk_that_every_quorum_needs_is_no_reason_to_hand_over() {
        assert_eq!(successor(&[1_200, 5, 1_200], &[]), None);
        let mut third_is_down = health(&[1_200, 5, 0], &[(1, 3, 1_000), (2, 3, 1_000)]);
        third_is_down.reports.remove(&3);
        assert_eq!(best(&third_is_down), None);
    }

    #[test]
    fn a_leader_that_loses_packets_or_cannot_be_called_hands_over() {
        assert_eq!(successor(&[5, 5, 5], &[(1, 2, 200), (1, 3, 400)]), Some(2));
        assert_eq!(
            successor(&[5, 5, 5], &[(2, 1, 1_000), (3, 1, 1_000)]),
            Some(2)
        );
        assert_eq!(successor(&[5, 5, 5], &[(1, 2, 1_000), (2, 1, 1_000)]), None);
    }

    #[test]
    fn a_leader_whose_calls_fail_hands_over_although_the_disks_are_slow() {
        let uncallable = [(2, 1, 1_000), (3, 1, 1_000)];
        assert_eq!(successor(&[800, 800, 800], &uncallable), Some(2));
        assert_eq!(successor(&[5, 2_000, 2_000], &uncallable), Some(2));
        assert_eq!(successor(&[5, 60_000, 5], &uncallable), None);
        assert_eq!(
            successor(&[800, 800, 800], &[(1, 2, 900), (1, 3, 900)]),
            None
        );
        let all_fail = [(2, 1, 1_000), (3, 1, 1_000), (2, 3, 1_000)];
        assert_eq!(successor(&[800, 800, 800], &all_fail), None);
    }

    #[test]
    fn a_voter_that_has_just_handed_over_succeeds_only_a_hopeless_leader() {
        for (disk, expected) in [(400, None), (5_000, Some(3))] {
            let mut health = health(&[disk, 5, 5], &[]);
            health.reports.get_mut(&2).unwrap().is_measured = false;
            health.reports.get_mut(&3).unwrap().has_handed_over = true;
            assert_eq!(best(&health), expected);
        }
    }

    #[test]
    fn a_joint_membership_needs_a_quorum_of_each_set_of_voters() {
        let mut health = health(&[5, 900, 5], &[]);
        health.voter_sets.insert(0, BTreeSet::from([1, 2]));
        assert_eq!(health.delay_as_leader(1), Duration::from_millis(900));
    }

    #[test]
    fn only_disks_that_the_quorum_needs_make_the_cluster_slow() {
        let slowest = |disks| health(disks, &[]).slowest_needed_disk(1).unwrap();
        assert_eq!(slowest(&[5, 2_000, 9]), (Duration::from_millis(9), 3));
        assert_eq!(slowest(&[5, 2_000, 800]), (Duration::from_millis(800), 3));
        let third_is_down = health(&[5, 2_000, 0], &[(1, 3, 1_000)]);
        assert_eq!(
            third_is_down.slowest_needed_disk(1),
            Some((Duration::from_secs(2), 2))
        );
    }
}
