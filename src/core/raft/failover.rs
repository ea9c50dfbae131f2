//! Replaces a leader whose process has ended, without waiting for its lease and an election timeout.
//!
//! The kernel closes the connections of a dead process and refuses new ones. A follower that sees both suspects the leader,
//! and asks the other voters. If a majority suspects it, the one with the longest log starts an election, as if the leader
//! had handed over to it. A silent leader, or one that only a minority cannot reach, is left to Raft's timeouts.
//!
//! A wrong suspicion costs an election, but no safety: nothing but the time of elections depends on the leader's lease.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use openraft::raft::TransferLeaderRequest;
use tokio::time::{sleep, timeout};

use super::failover_network::{FailoverNetwork, ProbeOutcome};
use super::group::RaftGroup;
use super::leader_evidence::Suspicion;
use super::messages::parse_leader_down_reply;
use crate::raft_codec::vote_to_proto;
use crate::raft_types::{LogId, Membership, Vote, is_quorum};
use sidelock_mutants::{self as mutants, Mutant};

/// The pause before each attempt. The kernel closes the sockets of a process one by one, so the followers do not notice its
/// end at the same moment. After the last attempt, Raft's own timeouts are near.
const ATTEMPT_PAUSES_MS: [u64; 8] = [0, 2, 4, 8, 16, 32, 64, 128];
/// So many attempts wait until every voter that answers has the suspicion. Two different majorities could otherwise choose
/// two candidates, which split the votes.
const UNANIMOUS_ATTEMPTS: usize = 4;
/// Time for one call, including a new connection between two regions.
const CALL_TIMEOUT: Duration = Duration::from_millis(300);

/// This node as a voter that follows a leader.
struct Follower {
    own_id: u64,
    leader: Vote,
    last_log: Option<LogId>,
    can_lead: bool,
    membership: Membership,
}

/// The answers of the voters, by Raft id.
#[derive(Debug, Default)]
struct Confirmations {
    /// Each voter that suspects the leader: its last entry, and whether it stands for election.
    suspecting: BTreeMap<u64, (Option<LogId>, bool)>,
    /// Whether a voter has answered that it does not.
    has_objection: bool,
}

/// Checks the leader whenever its streams to this node end. Never returns.
pub async fn replace_dead_leaders(group: &RaftGroup, network: &(impl FailoverNetwork + Sync)) {
    let evidence = group.leader_evidence();
    let mut streams = evidence.watch_streams();
    while streams.changed().await.is_ok() {
        if let Some(follower) = Follower::read(group).await {
            check_leader(group, network, follower.leader).await;
            evidence.set_suspicion(None);
        }
    }
}

/// Returns when the leader shows a sign of life, when an election has begun, or after the last attempt.
async fn check_leader(group: &RaftGroup, network: &impl FailoverNetwork, leader: Vote) {
    let (evidence, leader_id) = (group.leader_evidence(), leader.leader_id.voted_for);
    for (attempt, pause) in ATTEMPT_PAUSES_MS.into_iter().enumerate() {
        if pause > 0 {
            sleep(Duration::from_millis(pause)).await;
        }
        let follower = Follower::read(group).await;
        let follower = follower.filter(|it| it.leader == leader && !evidence.has_stream(leader_id));
        let Some(follower) = follower else {
            return;
        };
        match follower.probe_leader(network).await {
            ProbeOutcome::Answered => return,
            ProbeOutcome::Failed => {
                evidence.set_suspicion(None);
                continue;
            }
            ProbeOutcome::Refused => evidence.set_suspicion(Some(Suspicion {
                leader,
                last_log: follower.last_log,
                can_lead: follower.can_lead,
            })),
        }
        let confirmations = follower.ask_voters(network).await;
        let is_early = confirmations.has_objection && attempt < UNANIMOUS_ATTEMPTS;
        let voter_sets = follower.membership.get_joint_config();
        if !is_early && confirmations.successor(voter_sets) == Some(follower.own_id) {
            tracing::warn!(leader = leader_id, "leader is down; starting an election");
            // openraft ignores the request if this node has accepted another vote meanwhile.
            let request = TransferLeaderRequest::new(leader, follower.own_id, None);
            group.raft().handle_transfer_leader(request).await.ok();
            return;
        }
    }
    if evidence.suspicion_of(&leader).is_some() {
        tracing::info!(
            leader = leader_id,
            "leader refuses connections, but no majority confirms that"
        );
    }
}

impl Follower {
    /// `None` if this node leads, knows no leader, does not vote, or has stopped.
    async fn read(group: &RaftGroup) -> Option<Self> {
        let (own_id, can_lead) = (group.raft_id(), group.stands_for_election());
        let follower = group.raft().with_raft_state(move |state| Self {
            own_id,
            leader: *state.vote_ref(),
            last_log: state.log_ids.last().copied(),
            can_lead,
            membership: state.membership_state.effective().membership().clone(),
        });
        follower.await.ok().filter(|it| {
            let is_voter = it.membership.voter_ids().any(|id| id == own_id);
            is_voter && it.leader.committed && it.leader_id() != own_id
        })
    }

    fn leader_id(&self) -> u64 {
        self.leader.leader_id.voted_for
    }

    async fn probe_leader(&self, network: &impl FailoverNetwork) -> ProbeOutcome {
        let Some(member) = self.membership.get_node(&self.leader_id()) else {
            return ProbeOutcome::Failed;
        };
        let outcome = timeout(CALL_TIMEOUT, network.probe(self.leader_id(), member));
        outcome.await.unwrap_or(ProbeOutcome::Failed)
    }

    /// The result includes the suspicion of this node.
    async fn ask_voters(&self, network: &impl FailoverNetwork) -> Confirmations {
        let voters = self.membership.voter_ids();
        let others = voters.filter(|id| ![self.own_id, self.leader_id()].contains(id));
        let calls = others.map(|id| async move {
            let member = self.membership.get_node(&id)?;
            let call = network.confirm_leader_down(id, member, vote_to_proto(&self.leader));
            Some((id, timeout(CALL_TIMEOUT, call).await.ok()??))
        });
        let mut confirmations = Confirmations::default();
        let own = (self.last_log, self.can_lead);
        confirmations.suspecting.insert(self.own_id, own);
        for (id, reply) in join_all(calls).await.into_iter().flatten() {
            match parse_leader_down_reply(self.leader, &reply) {
                Some(it) => drop(
                    confirmations
                        .suspecting
                        .insert(id, (it.last_log, it.can_lead)),
                ),
                None => confirmations.has_objection = true,
            }
        }
        confirmations
    }
}

impl Confirmations {
    /// The voter that is to start an election: the one with the longest log, so that the others can vote for it. `None`
    /// unless a quorum suspects the leader.
    fn successor(&self, voter_sets: &[BTreeSet<u64>]) -> Option<u64> {
        let is_confirmed = is_quorum(voter_sets, |id| self.suspecting.contains_key(id));
        if !is_confirmed && !mutants::is_active(Mutant::MinorityDeposes) {
            return None;
        }
        let candidates = self.suspecting.iter();
        let best = candidates.max_by_key(|(id, candidate)| (**candidate, Reverse(**id)));
        best.map(|(id, _)| *id)
    }
}

#[cfg(test)]
mod tests {
    use openraft::vote::leader_id_std::CommittedLeaderId;

    use super::*;

    /// This voter does not stand for election.
    const HELD_BACK: u64 = 0;

    /// Each suspecting voter has an id, and the term and index of its last entry.
    fn successor(suspecting: &[(u64, u64, u64)], voter_sets: &[&[u64]]) -> Option<u64> {
        let suspecting = suspecting.iter().map(|&(id, term, index)| {
            let leader_id = CommittedLeaderId::new(term);
            (id, (Some(LogId { leader_id, index }), id != HELD_BACK))
        });
        let confirmations = Confirmations {
            suspecting: suspecting.collect(),
            has_objection: false,
        };
        let voter_sets = voter_sets.iter().map(|ids| ids.iter().copied().collect());
        confirmations.successor(&voter_sets.collect::<Vec<_>>())
    }

    #[test]
    fn the_longest_log_succeeds_and_then_the_lowest_id() {
        let three: &[&[u64]] = &[&[1, 2, 3]];
        assert_eq!(successor(&[(2, 1, 7), (3, 1, 8)], three), Some(3));
        assert_eq!(successor(&[(2, 1, 9), (3, 2, 8)], three), Some(3));
        assert_eq!(successor(&[(2, 1, 8), (3, 1, 8)], three), Some(2));
    }

    #[test]
    fn a_voter_that_may_not_lead_succeeds_only_with_a_longer_log() {
        let three: &[&[u64]] = &[&[HELD_BACK, 1, 2]];
        assert_eq!(successor(&[(HELD_BACK, 1, 8), (2, 1, 8)], three), Some(2));
        let longer = successor(&[(HELD_BACK, 1, 9), (2, 1, 8)], three);
        assert_eq!(longer, Some(HELD_BACK));
    }

    #[test]
    fn each_set_of_voters_needs_a_majority() {
        let two = [(2, 1, 8), (3, 1, 8)];
        assert_eq!(successor(&two[..1], &[&[1, 2, 3]]), None);
        assert_eq!(successor(&two, &[&[1, 2, 3, 4]]), None);
        assert_eq!(successor(&two, &[&[1, 2, 3], &[1, 3, 4]]), None);
        assert_eq!(successor(&two, &[&[1, 2, 3], &[2, 3, 4]]), Some(2));
    }
}
