//! Tests of the policy, with a node whose members answer as each test decides.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use super::delays::Delay;
use super::policy::{
    Decision, LeadershipPolicy, Measurement, Observation, PolicyConfig, TransferReason,
};
use super::report::MemberReport;
use crate::membership::steps::UnfinishedChange;
use crate::raft::leadership::{ServingPermit, Slowness};
use crate::settings::eligibility::Obstacle;
use crate::timings::{POLL_INTERVAL, RaftTimings, timer_now};

/// Node 1 of five serves in term 7, and all others answer at once.
struct Bench {
    policy: LeadershipPolicy,
    now: Instant,
    node: Observation,
    /// By Raft id. `None` does not answer.
    reports: [Option<MemberReport>; 6],
    round_trip: Duration,
}

impl Bench {
    fn new() -> Self {
        let config = PolicyConfig {
            own_id: 1,
            timings: RaftTimings::DEFAULT,
            prefers_leading: false,
            controls_access: true,
        };
        let report = MemberReport {
            is_measured: true,
            can_lead: true,
            ..MemberReport::default()
        };
        let now = timer_now();
        let mut bench = Self {
            policy: LeadershipPolicy::new(config, now),
            now,
            node: Observation {
                term: 7,
                leader: Some(1),
                is_elected: true,
                is_serving: true,
                lags: (1..=5).map(|id| (id, Some(0))).collect(),
                voter_sets: vec![(1..=5).collect()],
                ..Observation::default()
            },
            reports: std::array::from_fn(|_| Some(report.clone())),
            round_trip: Duration::from_millis(1),
        };
        bench.policy.record_copy_check();
        assert_eq!(bench.run(1).serving.permit, ServingPermit::InTerm(7));
        bench
    }

    fn report(&mut self, id: usize) -> &mut MemberReport {
        self.reports[id].as_mut().unwrap()
    }

    fn slow_disk(&mut self, id: usize, ms: u64) {
        let (low, high) = (Duration::from_millis(ms), Duration::from_millis(ms));
        self.report(id).disk = Delay { low, high };
    }

    /// Takes a step, answers its calls, and takes another one. A transfer of either is kept.
    fn step(&mut self) -> Decision {
        let (called_at, first) = (self.now, self.policy.step(self.now, self.node.clone()));
        self.now += self.round_trip;
        for id in first.calls {
            let report = self.reports[id as usize].clone();
            self.policy.record_reply(self.now, (id, called_at), report);
        }
        let second = self.policy.step(self.now, self.node.clone());
        let transfer = first.transfer.or(second.transfer);
        Decision { transfer, ..second }
    }

    /// Runs for this many poll intervals, or until a transfer.
    fn run(&mut self, polls: u32) -> Decision {
        self.now += POLL_INTERVAL;
        let measured = Measurement::default();
        self.policy.record_measurement(self.now, &measured);
        match self.step() {
            decision if polls == 1 || decision.transfer.is_some() => decision,
            _ => self.run(polls - 1),
        }
    }
}

#[test]
fn a_leader_without_a_quorum_is_silent_until_one_would_answer_heartbeats() {
    let mut bench = Bench::new();
    let answering = bench.reports.clone();
    bench.reports[3..].fill(None);
    assert!(!bench.run(9).is_silent, "Raft still has a quorum");
    bench.node.leader = None;
    assert!(bench.run(1).is_silent);
    bench.reports[3].clone_from(&answering[3]);
    bench.report(3).is_disk_hung = true;
    assert!(bench.run(1).is_silent);
    bench.report(3).is_disk_hung = false;
    bench.round_trip = Duration::from_millis(450);
    assert!(bench.run(1).is_silent);
    bench.round_trip = Duration::from_millis(200);
    assert!(!bench.run(1).is_silent);
}

#[test]
fn a_new_leader_serves_only_after_a_quorum_has_answered_in_its_term() {
    let mut bench = Bench::new();
    let third = bench.reports[3].take();
    bench.reports[4..].fill(None);
    bench.now += POLL_INTERVAL;
    bench.node.term = 8;
    assert!(!bench.step().serving.permit.covers(8));
    bench.reports[3] = third;
    assert!(bench.run(1).serving.permit.covers(8));
}

#[test]
fn a_leader_that_may_not_serve_hands_over_only_to_one_that_may() {
    let mut bench = Bench::new();
    // This node's view of node 5 does not count.
    let differs = |id| (id, Obstacle::Differs(Vec::new()));
    bench.node.obstacles = [1, 5].map(differs).into();
    (2..=3).for_each(|id| bench.report(id).can_lead = false);
    assert_eq!(bench.run(20).transfer, None, "it has its permit");
    bench.node.term = 8;
    bench.reports[4] = None;
    bench.node.lags.insert(5, Some(5_000));
    let decision = bench.run(20);
    assert!(decision.transfer.is_none() && !decision.serving.permit.covers(8));
    bench.node.lags.insert(5, Some(10));
    assert_eq!(bench.run(1).transfer, Some((5, TransferReason::Settings)));
}

#[test]
fn a_node_that_may_not_lead_stands_only_if_no_other_has_won_for_a_while() {
    let mut bench = Bench::new();
    (bench.node.is_elected, bench.node.is_serving) = (false, false);
    bench.node.obstacles.insert(1, Obstacle::NoRules);
    bench.node.leader = Some(2);
    assert!(!bench.run(20).stands_for_election);
    bench.node.leader = None;
    assert!(!bench.run(3).stands_for_election);
    assert!(bench.run(2).stands_for_election);
}

#[test]
fn a_node_that_may_not_lead_goes_on_standing_after_a_split_vote() {
    let mut bench = Bench::new();
    (bench.node.is_elected, bench.node.is_serving) = (false, false);
    bench.node.obstacles.insert(1, Obstacle::NoRules);
    bench.node.leader = None;
    assert!(!bench.run(3).stands_for_election);
    bench.node.term = 8;
    assert!(!bench.run(4).stands_for_election, "another node stands");
    assert!(bench.run(1).stands_for_election);
    bench.node.term = 9;
    assert!(bench.run(1).stands_for_election);
    bench.node.leader = Some(1);
    bench.run(1);
    (bench.node.term, bench.node.leader) = (10, None);
    assert!(!bench.run(3).stands_for_election, "it has handed over");
}

#[test]
fn a_slow_leader_that_hands_over_lets_the_others_stand_first() {
    let mut bench = Bench::new();
    bench.round_trip = Duration::from_millis(300);
    let decision = bench.run(20);
    assert!(matches!(
        decision.transfer,
        Some((_, TransferReason::Limping(..)))
    ));
    assert!(!decision.stands_for_election);
    bench.round_trip = Duration::from_millis(1);
    (bench.node.leader, bench.node.is_serving) = (None, false);
    assert!(!bench.run(8).stands_for_election);
    assert!(bench.run(2).stands_for_election, "no other node has won");
}

/// Only node 2 may lead, and it has yet to get a snapshot.
fn with_lagging_successor(round_trip_ms: u64) -> Bench {
    let mut bench = Bench::new();
    bench.round_trip = Duration::from_millis(round_trip_ms);
    (3..=5).for_each(|id| bench.report(id).can_lead = false);
    bench.node.lags.insert(2, None);
    bench
}

#[test]
fn a_slow_leader_serves_until_its_successor_has_caught_up() {
    let mut bench = with_lagging_successor(300);
    assert_eq!(bench.run(40).transfer, None);
    bench.node.lags.insert(2, Some(1));
    assert!(matches!(
        bench.run(1).transfer,
        Some((2, TransferReason::Limping(..)))
    ));
}

#[test]
fn a_leader_that_does_not_work_waits_for_no_successor() {
    let transfer = with_lagging_successor(1_100).run(40).transfer;
    assert!(matches!(transfer, Some((2, TransferReason::Limping(..)))));
}

/// Node 2 limps less than the leader. The disk of node 3 is fast, but has recent slow samples.
fn with_limping_successor() -> Bench {
    let mut bench = Bench::new();
    bench.round_trip = Duration::from_millis(1_100);
    (4..=5).for_each(|id| bench.report(id).can_lead = false);
    bench.report(2).can_lead = false;
    bench.slow_disk(2, 200);
    bench.report(3).disk.high = Duration::from_secs(5);
    assert_eq!(bench.run(20).transfer, None);
    bench.report(2).can_lead = true;
    bench
}

#[test]
fn a_successor_that_limps_too_waits_one_window_for_a_voter_that_has_recovered() {
    let successor = |bench: &mut Bench, polls| bench.run(polls).transfer.map(|(id, _)| id);
    let mut bench = with_limping_successor();
    assert_eq!(successor(&mut bench, 2), None);
    bench.slow_disk(3, 5);
    assert_eq!(successor(&mut bench, 2), Some(3));
    assert_eq!(successor(&mut with_limping_successor(), 5), Some(2));
}

#[test]
fn a_slow_leader_that_has_lost_its_quorum_hands_back_to_its_predecessor() {
    let mut bench = Bench::new();
    bench.round_trip = Duration::from_millis(300);
    (3..=5).for_each(|id| bench.report(id).can_lead = false);
    bench.report(2).has_handed_over = true;
    assert_eq!(bench.run(20).transfer, None);
    (bench.node.leader, bench.node.is_serving) = (None, false);
    assert_eq!(bench.run(1).transfer, None);
    (bench.node.leader, bench.node.is_serving) = (Some(1), true);
    assert_eq!(bench.run(1).transfer.map(|(id, _)| id), Some(2));
}

#[test]
fn a_slow_leader_stands_again_at_once_if_its_successor_is_down() {
    let mut bench = Bench::new();
    bench.round_trip = Duration::from_millis(300);
    let (successor, _) = bench.run(20).transfer.unwrap();
    bench.reports[successor as usize] = None;
    assert!(bench.run(1).stands_for_election);
}

#[test]
fn a_node_that_has_diverged_neither_stands_nor_serves() {
    let mut bench = Bench::new();
    (bench.node.has_diverged, bench.node.leader) = (true, None);
    let decision = bench.run(20);
    assert!(!decision.stands_for_election);
    assert_eq!(decision.serving.permit, ServingPermit::Never);
}

#[test]
fn a_preferred_node_takes_over_after_15_steady_seconds_unless_it_is_slow() {
    let mut bench = Bench::new();
    bench.report(4).prefers_leading = true;
    bench.slow_disk(4, 400);
    assert_eq!(bench.run(100).transfer, None);
    bench.slow_disk(4, 5);
    assert_eq!(bench.run(45).transfer, None);
    let transfer = bench.run(10).transfer;
    assert_eq!(transfer, Some((4, TransferReason::Preference)));
}

#[test]
fn an_operators_transfer_skips_a_slow_node_and_one_that_has_just_stopped() {
    let mut bench = Bench::new();
    bench.slow_disk(2, 400);
    bench.run(2);
    bench.reports[3] = None;
    bench.now += Duration::from_millis(1);
    let asked_at = bench.now;
    bench.policy.request_new_answers();
    assert_eq!(bench.policy.best_successor(asked_at), None);
    bench.step();
    assert_eq!(bench.policy.best_successor(asked_at), Some((4, true)));
    assert!(!bench.policy.has_answered(3, asked_at));
}

#[test]
fn a_serving_leader_finishes_a_replacement_when_the_new_disk_has_caught_up() {
    let mut bench = Bench::new();
    let (old, new) = (BTreeSet::from([4]), 5);
    bench.node.unfinished_change = Some(UnfinishedChange::Replacement { old, new });
    bench.node.lags.insert(5, None);
    assert!(!bench.run(1).finishes_change);
    bench.node.lags.insert(5, Some(3));
    assert!(bench.run(1).finishes_change);
    bench.node.is_serving = false;
    assert!(!bench.run(1).finishes_change);
}

#[test]
fn the_blame_moves_from_a_disk_that_has_recovered_to_one_that_is_slow() {
    let mut bench = Bench::new();
    bench.slow_disk(3, 900);
    assert_eq!(bench.run(2).serving.slowness, Some(Slowness::SpareDisk(3)));
    bench.slow_disk(2, 900);
    assert_eq!(bench.run(2).serving.slowness, Some(Slowness::SpareDisk(3)));
    bench.slow_disk(3, 5);
    assert_eq!(bench.run(2).serving.slowness, Some(Slowness::SpareDisk(2)));
    bench.slow_disk(2, 5);
    assert_eq!(bench.run(40).serving.slowness, None);
}
