//! Confirms for a linearizable read that this node still leads: a quorum accepts a heartbeat that was sent after the read
//! began. See section 6.4 of Diego Ongaro's thesis, "Consensus: Bridging Theory and Practice".
//!
//! openraft's own confirmation also counts replies on a stream of appends, and infers their requests from the last entry.
//! Here each heartbeat is a call of its own, so a delayed reply cannot count for a later request.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use tokio::time::sleep;

use crate::raft_types::{Member, Membership, TypeConfig, Vote, is_quorum};
use sidelock_mutants::{self as mutants, Mutant};

/// The pause before a node is called again after a failure.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Simulations replace it.
pub trait HeartbeatNetwork: Send + Sync + 'static {
    /// The result is `None` if the call fails or times out.
    fn heartbeat(
        &self,
        id: u64,
        member: &Member,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> BoxFuture<'static, Option<AppendResult<TypeConfig>>>;
}

/// A voter has accepted a later vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Deposed;

/// Keeps at most one heartbeat in flight to each voter, and cancels none: an HTTP/2 server closes a connection on which
/// many calls are cancelled.
pub(super) struct ReadConfirmer {
    network: Box<dyn HeartbeatNetwork>,
    /// Counts the calls of [`Self::confirm`].
    round: u64,
    in_flight: FuturesUnordered<BoxFuture<'static, HeartbeatOutcome>>,
    /// The voters to which a heartbeat is in flight, perhaps of an earlier round.
    busy: BTreeSet<u64>,
}

struct HeartbeatOutcome {
    voter: u64,
    round: u64,
    response: Option<AppendResult<TypeConfig>>,
}

impl ReadConfirmer {
    pub(super) fn new(network: impl HeartbeatNetwork) -> Self {
        Self {
            network: Box::new(network),
            round: 0,
            in_flight: FuturesUnordered::new(),
            busy: BTreeSet::new(),
        }
    }

    /// Waits until a quorum has accepted `vote` since this call began. The vote must have made this node the leader, and must
    /// have been its own at some time after the read began. Does not end without a quorum; it is safe to cancel.
    pub(super) async fn confirm(
        &mut self,
        vote: Vote,
        membership: &Membership,
    ) -> Result<(), Deposed> {
        self.round += 1;
        let mut accepted = BTreeSet::from([vote.leader_id.voted_for]);
        while !is_quorum(membership.get_joint_config(), |id| accepted.contains(id)) {
            let missing = membership.voter_ids().filter(|id| !accepted.contains(id));
            for (id, member) in missing.filter_map(|id| Some((id, membership.get_node(&id)?))) {
                self.send_unless_busy(id, member, vote);
            }
            let outcome = self.in_flight.next().await.ok_or(Deposed)?;
            self.busy.remove(&outcome.voter);
            let is_current =
                outcome.round == self.round || mutants::is_active(Mutant::LateReplyConfirms);
            match outcome.response.filter(|_| is_current) {
                Some(Err(AppendError::HigherVote(_))) => return Err(Deposed),
                Some(_) => drop(accepted.insert(outcome.voter)),
                None => {}
            }
        }
        Ok(())
    }

    fn send_unless_busy(&mut self, voter: u64, member: &Member, vote: Vote) {
        if !self.busy.insert(voter) {
            return;
        }
        // Without entries and a commit, the heartbeat fits every log and changes none.
        let request = AppendEntriesRequest {
            vote,
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        };
        let (call, round) = (self.network.heartbeat(voter, member, request), self.round);
        self.in_flight.push(Box::pin(async move {
            let response = call.await;
            if response.is_none() {
                sleep(RETRY_PAUSE).await;
            }
            HeartbeatOutcome {
                voter,
                round,
                response,
            }
        }));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::pin::pin;
    use std::sync::Arc;

    use futures::{FutureExt, poll};
    use parking_lot::Mutex;
    use tokio::sync::oneshot;

    use super::*;

    type Caller = oneshot::Sender<AppendResult<TypeConfig>>;

    /// The heartbeat that waits for its reply, by voter.
    #[derive(Clone, Default)]
    struct Unanswered(Arc<Mutex<BTreeMap<u64, Caller>>>);

    impl HeartbeatNetwork for Unanswered {
        fn heartbeat(
            &self,
            id: u64,
            _: &Member,
            _: AppendEntriesRequest<TypeConfig>,
        ) -> BoxFuture<'static, Option<AppendResult<TypeConfig>>> {
            let (caller, reply) = oneshot::channel();
            let earlier = self.0.lock().insert(id, caller);
            assert!(earlier.is_none(), "two heartbeats in flight to {id}");
            reply.map(Result::ok).boxed()
        }
    }

    impl Unanswered {
        fn answer(&self, id: u64, response: AppendResult<TypeConfig>) {
            let caller = self.0.lock().remove(&id).unwrap();
            caller.send(response).unwrap();
        }
    }

    /// Node 1 leads.
    fn leader(voter_sets: &[&[u64]]) -> (ReadConfirmer, Unanswered, Vote, Membership) {
        let voter_sets = voter_sets.iter().map(|ids| ids.iter().copied().collect());
        let membership = Membership::new_with_defaults(voter_sets.collect(), [9]);
        let network = Unanswered::default();
        let confirmer = ReadConfirmer::new(network.clone());
        (confirmer, network, Vote::new_committed(1, 1), membership)
    }

    #[tokio::test]
    async fn the_reply_to_an_earlier_round_confirms_no_read() {
        let (mut confirmer, network, vote, membership) = leader(&[&[1, 2, 3]]);
        {
            let mut first = pin!(confirmer.confirm(vote, &membership));
            assert!(poll!(&mut first).is_pending());
            network.answer(2, Ok(None));
            assert_eq!(first.await, Ok(()));
        }
        let mut second = pin!(confirmer.confirm(vote, &membership));
        assert!(poll!(&mut second).is_pending());
        network.answer(3, Ok(None));
        assert!(poll!(&mut second).is_pending());
        network.answer(3, Err(AppendError::HigherVote(Vote::new_committed(2, 2))));
        assert_eq!(second.await, Err(Deposed));
    }

    #[tokio::test]
    async fn a_read_needs_a_majority_of_each_set_of_voters() {
        let (mut confirmer, network, vote, membership) = leader(&[&[1, 2, 3], &[3, 4, 5]]);
        let mut read = pin!(confirmer.confirm(vote, &membership));
        for voter in [2, 4, 5] {
            assert!(poll!(&mut read).is_pending());
            network.answer(voter, Ok(None));
        }
        assert_eq!(read.await, Ok(()));
    }

    #[tokio::test]
    async fn the_only_voter_asks_nobody() {
        let (mut confirmer, network, vote, membership) = leader(&[&[1]]);
        assert_eq!(confirmer.confirm(vote, &membership).await, Ok(()));
        assert!(network.0.lock().is_empty());
    }
}
