//! The leadership policy of one node. Observations and the time go in, and decisions come out. See the table in
//! `docs/internals/architecture.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use super::delays::{LIMPING_MIN, SustainedDelay};
use super::health::VoterHealth;
use super::peers::PeerTable;
use super::ranking::{self, Candidate};
use super::report::MemberReport;
use super::slowness::{SLOW_COMMIT, SlownessTracker};
use crate::membership::steps::UnfinishedChange;
use crate::raft::leadership::{ServingPermit, ServingState};
use crate::raft_types::is_quorum;
use crate::settings::eligibility::Obstacle;
use crate::timings::{POLL_WINDOW, RaftTimings};
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_wire::v1;

/// A node with fewer missing entries counts as caught up. It receives them during a transfer or a membership change.
const CAUGHT_UP_LAG_MAX: u64 = 1_000;
/// After it was too slow, a node takes the leadership back for this time only from a leader that fails to serve.
const HANDOVER_PAUSE: Duration = Duration::from_secs(30);
/// A preferred node must be fit for this time, so that the leadership does not go back and forth with an unsteady one.
const PREFERRED_AFTER: Duration = Duration::from_secs(15);

#[derive(Debug, Clone, Copy)]
pub struct PolicyConfig {
    pub own_id: u64,
    pub timings: RaftTimings,
    pub prefers_leading: bool,
    /// Whether callers have identities. Only then can settings keep a node from leading.
    pub controls_access: bool,
}

/// The state of this node at one moment.
#[derive(Debug, Clone, Default)]
pub struct Observation {
    pub term: u64,
    /// The leader, while this node has a recent sign of its quorum.
    pub leader: Option<u64>,
    /// This node has won the election of this term.
    pub is_elected: bool,
    pub is_serving: bool,
    /// All members, each with the number of entries that it lacks, if this node leads and can send them at once.
    pub lags: BTreeMap<u64, Option<u64>>,
    /// Two sets during a joint membership, of which the last one remains.
    pub voter_sets: Vec<BTreeSet<u64>>,
    pub unfinished_change: Option<UnfinishedChange>,
    /// The members whose settings do not let them lead.
    pub obstacles: BTreeMap<u64, Obstacle>,
    /// This node and another one have committed different entries.
    pub has_diverged: bool,
}

/// What this node measures once in each poll interval.
#[derive(Debug, Clone, Default)]
pub struct Measurement {
    pub disk_delay: Duration,
    pub is_disk_hung: bool,
    /// The age of the oldest proposal that waits for its commit.
    pub commit_wait: Duration,
    /// The members to which a call of Raft has failed since the last measurement.
    pub broken_calls: BTreeSet<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    /// A node that does not stand for election still votes and stores entries.
    pub stands_for_election: bool,
    pub serving: ServingState,
    /// Send neither heartbeats nor entries, so that the followers can elect another leader.
    pub is_silent: bool,
    /// The members to poll now.
    pub calls: Vec<u64>,
    pub transfer: Option<(u64, TransferReason)>,
    pub finishes_change: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransferReason {
    /// This node's settings do not let it serve.
    Settings,
    /// This node has this delay as the leader, and this delay of its disk.
    Limping(Duration, Duration),
    Preference,
}

#[derive(Debug)]
pub struct LeadershipPolicy {
    config: PolicyConfig,
    node: Observation,
    peers: PeerTable,
    disk: SustainedDelay,
    own_report: MemberReport,
    health: VoterHealth,
    slowness: SlownessTracker,
    permit: ServingPermit,
    /// No other process runs from a copy of this disk.
    is_copy_checked: bool,
    /// The next step polls the members that are idle, or all.
    is_poll_due: bool,
    needs_new_answers: bool,
    term_began: Instant,
    /// From this moment, a node that may not lead stands if there is no leader.
    patience_ends: Instant,
    /// Since when this node has served in this term, perhaps with pauses. A transfer ends that.
    serving_since: Option<Instant>,
    /// Since when a preferred voter could have taken over.
    preferred_since: Option<Instant>,
    /// When this node, in this term, first held back a transfer to a voter that limps too.
    hesitated_at: Option<Instant>,
    next_transfer: Instant,
    /// When this node last handed over because it was slow, and to which voter.
    limped: Option<(Instant, u64)>,
}

impl LeadershipPolicy {
    pub fn new(config: PolicyConfig, now: Instant) -> Self {
        Self {
            config,
            node: Observation::default(),
            peers: PeerTable::default(),
            disk: SustainedDelay::default(),
            own_report: MemberReport::default(),
            health: VoterHealth::default(),
            slowness: SlownessTracker::default(),
            permit: ServingPermit::Never,
            is_copy_checked: false,
            is_poll_due: false,
            needs_new_answers: false,
            term_began: now,
            patience_ends: now + config.timings.call_timeout(),
            serving_since: None,
            preferred_since: None,
            hesitated_at: None,
            next_transfer: now,
            limped: None,
        }
    }

    /// This node has found no other process that runs from a copy of its disk.
    pub fn record_copy_check(&mut self) {
        self.is_copy_checked = true;
    }

    /// The next step polls all members.
    pub fn request_new_answers(&mut self) {
        self.needs_new_answers = true;
    }

    /// See [`PeerTable::record_reply`].
    pub(super) fn record_reply(
        &mut self,
        now: Instant,
        (id, called_at): (u64, Instant),
        report: Option<MemberReport>,
    ) -> bool {
        self.peers.record_reply(now, id, called_at, report)
    }

    /// Must be called once in each poll interval.
    pub fn record_measurement(&mut self, now: Instant, measured: &Measurement) {
        let own_id = self.config.own_id;
        self.is_poll_due = true;
        self.needs_new_answers |= self.awaits_comparison();
        self.disk.record(measured.disk_delay);
        self.own_report.disk = self.disk.estimate();
        self.own_report.is_disk_hung = measured.is_disk_hung;
        self.own_report.links = self.peers.sample_links(now, &measured.broken_calls);
        let reports = self.peers.reports(now).chain([(own_id, &self.own_report)]);
        self.health = VoterHealth {
            voter_sets: self.node.voter_sets.clone(),
            reports: reports.map(|(id, it)| (id, it.clone())).collect(),
            ..self.health
        };
        // Without a quorum that answers, a commit is not slow but impossible.
        let answers = |id| self.peers.latest_excess(id) < Some(SLOW_COMMIT / 2);
        let is_slow = measured.commit_wait >= SLOW_COMMIT && self.is_quorum(answers);
        self.slowness.record(now, &self.health, own_id, is_slow);
    }

    pub fn step(&mut self, now: Instant, node: Observation) -> Decision {
        self.observe(now, node);
        self.permit = self.next_permit();
        let calls_all = std::mem::take(&mut self.needs_new_answers);
        let calls = match std::mem::take(&mut self.is_poll_due) || calls_all {
            true => self.peers.start_calls(now, calls_all),
            false => Vec::new(),
        };
        let transfer = self.next_transfer(now);
        Decision {
            stands_for_election: self.stands_for_election(now),
            serving: ServingState {
                permit: self.permit,
                slowness: self.slowness.slowness(now),
            },
            is_silent: self.is_silent(now),
            calls,
            transfer,
            finishes_change: self.can_finish_change(),
        }
    }

    fn observe(&mut self, now: Instant, node: Observation) {
        let before = std::mem::replace(&mut self.node, node);
        let (node, own_id) = (&self.node, self.config.own_id);
        if node.term != before.term {
            (self.term_began, self.serving_since) = (now, None);
            (self.hesitated_at, self.health.has_lost_quorum) = (None, false);
            self.needs_new_answers |= self.config.controls_access;
        }
        // A node that already stands does not wait again. The fixed wait would hide Raft's random timeout, so two such nodes
        // could split the vote in every term.
        if node.leader != before.leader || node.term != before.term && now < self.patience_ends {
            self.patience_ends = now + self.config.timings.call_timeout();
        }
        if node.is_serving {
            self.serving_since.get_or_insert(now);
        }
        self.health.has_lost_quorum |= self.serving_since.is_some() && node.leader.is_none();
        let others = node.lags.keys().copied().filter(|id| *id != own_id);
        self.peers.set_members(others);
        self.own_report = MemberReport {
            is_measured: true,
            can_lead: self.is_copy_checked && !node.has_diverged && self.obstacle().is_none(),
            prefers_leading: self.config.prefers_leading,
            has_handed_over: self.limped.is_some_and(|(at, _)| now < at + HANDOVER_PAUSE),
            ..std::mem::take(&mut self.own_report)
        };
    }

    /// Without a leader, even a node that may not lead stands after a while. It may be the only one with all entries, so that
    /// no other can win. As the leader it passes them on, and hands over without serving.
    fn stands_for_election(&self, now: Instant) -> bool {
        let is_needed = self.node.leader.is_none() && now >= self.patience_ends;
        let may_lead = self.own_report.can_lead
            || is_needed && self.is_copy_checked && !self.node.has_diverged;
        may_lead && !self.gives_way(now)
    }

    /// A slow leader's transfer can fail, because its request or its last entries are late. openraft would then let it stand
    /// before the followers, which first wait for its lease to end. It would win, and have to hand over once more.
    /// If the successor is down, waiting would only lengthen the outage.
    fn gives_way(&self, now: Instant) -> bool {
        let head_start = self.config.timings.successor_head_start();
        let can_succeed = |(at, id)| now < at + head_start && self.peers.answer(id).is_some();
        self.limped.is_some_and(can_succeed)
            && !mutants::is_active(Mutant::LimpingLeaderStandsAgain)
    }

    /// A leader that only differs from a majority keeps its permit: files reach the nodes one after the other.
    fn next_permit(&self) -> ServingPermit {
        match self.obstacle() {
            _ if self.node.has_diverged => ServingPermit::Never,
            _ if !self.config.controls_access => ServingPermit::Always,
            Some(obstacle) if obstacle.stops_serving() => ServingPermit::Never,
            None if self.has_compared() => ServingPermit::InTerm(self.node.term),
            Some(_) | None => self.permit,
        }
    }

    /// Without a quorum, the few that have answered could speak for a cluster that has other settings.
    fn has_compared(&self) -> bool {
        self.is_quorum(|id| self.has_answered(id, self.term_began))
    }

    fn awaits_comparison(&self) -> bool {
        self.node.is_elected && self.config.controls_access && !self.has_compared()
    }

    /// Each message of a leader keeps its receiver from voting. So a leader without a quorum sends none, until its polls show
    /// that a quorum would answer heartbeats in time. This is Raft's CheckQuorum.
    fn is_silent(&self, now: Instant) -> bool {
        let timings = self.config.timings;
        let is_prompt = |id| {
            let answer = self.peers.answer(id);
            answer.is_some_and(|it| it.took < timings.heartbeat_timeout()) && self.is_alive(now, id)
        };
        let has_quorum = self.node.leader.is_some() || self.is_quorum(is_prompt);
        self.node.is_elected && !has_quorum && !mutants::is_active(Mutant::LeaderKeepsMinority)
    }

    fn next_transfer(&mut self, now: Instant) -> Option<(u64, TransferReason)> {
        let preferred = self.preferred_successor(now);
        self.preferred_since = preferred.map(|_| self.preferred_since.unwrap_or(now));
        let is_steady = |since: Instant| now >= since + PREFERRED_AFTER;
        let preferred = preferred.filter(|_| self.preferred_since.is_some_and(is_steady));
        if now < self.next_transfer {
            return None;
        }
        let transfer = (self.permitted_successor(now))
            .or_else(|| self.faster_successor(now))
            .or(preferred.map(|id| (id, TransferReason::Preference)))?;
        if matches!(transfer.1, TransferReason::Limping(..)) {
            self.limped = Some((now, transfer.0));
        }
        (self.serving_since, self.preferred_since) = (None, None);
        self.next_transfer = now + self.config.timings.call_timeout();
        Some(transfer)
    }

    /// If no voter may lead, elections would not help.
    fn permitted_successor(&self, now: Instant) -> Option<(u64, TransferReason)> {
        let must_leave = self.obstacle().is_some() && !self.permit.covers(self.node.term);
        let is_current = |it: &Candidate| must_leave && self.has_answered(it.id, self.term_began);
        let best = ranking::best(self.fit_candidates(now).filter(is_current))?;
        Some((best.id, TransferReason::Settings))
    }

    fn faster_successor(&mut self, now: Instant) -> Option<(u64, TransferReason)> {
        // Older samples can be of the time in which this node was down.
        let since = self.serving_since.filter(|_| self.node.is_serving);
        since.filter(|at| now >= *at + POLL_WINDOW)?;
        let (own_id, health) = (self.config.own_id, &self.health);
        // A transfer to a voter that is far behind fails, and stops the service for seconds. But a leader that does not work
        // may not know how far its followers are, and has nothing to lose.
        let is_ready = |it: &Candidate| it.can_win || health.is_hopeless(own_id);
        let candidates = || self.candidates().filter(|it| it.can_lead && is_ready(it));
        let faster = candidates().filter(|it| health.should_replace(own_id, it.id));
        let (delay, disk) = (health.delay_as_leader(own_id), health.disk(own_id).low);
        let best = ranking::best(faster)?;
        // A voter that has just recovered qualifies within a window. One that limps would cost a second election.
        let is_sound = |it: Candidate| it.delay < LIMPING_MIN && health.may_replace(own_id, it.id);
        let awaits_better = best.delay >= LIMPING_MIN && candidates().any(is_sound);
        if awaits_better && now < *self.hesitated_at.get_or_insert(now) + POLL_WINDOW {
            return None;
        }
        Some((best.id, TransferReason::Limping(delay, disk)))
    }

    fn preferred_successor(&self, now: Instant) -> Option<u64> {
        let would_stay = |it: &Candidate| !self.health.is_clearly_worse(it.id, self.config.own_id);
        let is_wanted = self.node.is_serving && !self.config.prefers_leading;
        let candidates = self.fit_candidates(now);
        let preferred = candidates.filter(|it| is_wanted && it.is_preferred && would_stay(it));
        ranking::best(preferred).map(|it| it.id)
    }

    fn can_finish_change(&self) -> bool {
        let is_ready = match &self.node.unfinished_change {
            None => false,
            Some(UnfinishedChange::Joint { .. }) => true,
            Some(UnfinishedChange::Replacement { new, .. }) => {
                self.is_caught_up(*new) && self.peers.answer(*new).is_some()
            }
        };
        is_ready && self.node.is_serving && !mutants::is_active(Mutant::ChangeNotFinished)
    }

    /// The other voters that remain, if this node leads.
    fn candidates(&self) -> impl Iterator<Item = Candidate> {
        let voters = self.node.voter_sets.last().filter(|_| self.node.is_elected);
        voters.into_iter().flatten().filter_map(|&id| {
            let report = self.peers.last_report(id)?;
            let lag = self.node.lags.get(&id).copied().flatten();
            Some(Candidate {
                id,
                can_win: self.is_caught_up(id),
                // Its own view decides whether it serves. It differs from ours if nobody can call this node.
                can_lead: report.can_lead,
                delay: self.health.delay_as_leader(id),
                is_preferred: report.prefers_leading,
                last_index: lag.map_or(0, |lag| u64::MAX - lag),
            })
        })
    }

    fn fit_candidates(&self, now: Instant) -> impl Iterator<Item = Candidate> {
        let candidates = self.candidates();
        candidates.filter(move |it| it.can_win && it.can_lead && self.is_alive(now, it.id))
    }

    /// The best successor of those that have answered a call since this moment, and whether it is as good as any can be.
    pub fn best_successor(&self, asked_at: Instant) -> Option<(u64, bool)> {
        let candidates = self.candidates();
        let best = ranking::best(candidates.filter(|it| self.has_answered(it.id, asked_at)))?;
        let awaited = self.candidates();
        let awaited = awaited.filter(|it| self.peers.answer(it.id).is_some());
        let is_best = ranking::best(awaited).is_some_and(|it| it.id == best.id);
        Some((best.id, is_best && best.can_win && best.can_lead))
    }

    /// Whether a member has answered a call that began at this moment or later. This node counts as having answered.
    pub fn has_answered(&self, id: u64, asked_at: Instant) -> bool {
        let answer = self.peers.answer(id);
        id == self.config.own_id || answer.is_some_and(|it| it.called_at >= asked_at)
    }

    pub fn is_caught_up(&self, id: u64) -> bool {
        let lag = self.node.lags.get(&id).copied().flatten();
        lag.is_some_and(|lag| lag <= CAUGHT_UP_LAG_MAX)
    }

    /// Why the settings of a member do not let it lead.
    pub fn obstacle_of(&self, id: u64) -> Option<&Obstacle> {
        self.node.obstacles.get(&id)
    }

    pub fn observation(&self) -> &Observation {
        &self.node
    }

    pub(super) fn own_report(&self) -> &MemberReport {
        &self.own_report
    }

    /// All voters must rank the successors of a dead leader alike, so this leaves out the links, which each sees differently.
    pub(super) fn own_fitness(&self) -> v1::Fitness {
        v1::Fitness {
            has_slow_disk: self.own_report.disk.low >= LIMPING_MIN,
            prefers_leading: self.config.prefers_leading,
        }
    }

    fn obstacle(&self) -> Option<&Obstacle> {
        self.obstacle_of(self.config.own_id)
    }

    fn is_alive(&self, now: Instant, id: u64) -> bool {
        let answer = self.peers.answer(id);
        answer.is_some_and(|it| now < it.called_at + self.config.timings.quorum_timeout())
    }

    /// Whether this node and the members for which `is_included` holds are a quorum. No node is one before the cluster forms.
    fn is_quorum(&self, is_included: impl Fn(u64) -> bool) -> bool {
        let is_included = |id: &u64| *id == self.config.own_id || is_included(*id);
        !self.node.voter_sets.is_empty() && is_quorum(&self.node.voter_sets, is_included)
    }
}
