//! Whether this node's vote is durable yet.
//!
//! Raft needs term and candidate on the disk before the vote counts. openraft also stores that the candidate has won, which
//! needs no fsync of its own: a node that forgets it waits for the leader's next message.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::durable_writer::DurableWriter;
use crate::raft_types::Vote;
use crate::timings::timer_now;
use sidelock_mutants::{self as mutants, Mutant};

/// Time for a candidate to win and to reach its voters, once their votes are durable.
const RESULT_WAIT_MAX: Duration = Duration::from_millis(500);

/// Clones share the state. Does not keep the disk open.
#[derive(Debug, Clone, Default)]
pub struct VoteSync(Arc<watch::Sender<WrittenVote>>);

#[derive(Debug, Default)]
struct WrittenVote {
    /// This node, once it takes part in elections.
    own_id: Option<u64>,
    /// See [`VoteSync::awaits_result`].
    result_due: Option<Instant>,
    /// `None` until this process has written a vote.
    vote: Option<Vote>,
    /// The result of the fsync for its term and candidate; `None` while that runs.
    synced: Option<Result<(), String>>,
}

impl VoteSync {
    /// The last vote that this process has written.
    pub fn vote(&self) -> Option<Vote> {
        self.0.borrow().vote
    }

    /// Whether this node has just voted for another one, after an fsync that may have used up its election timeout.
    pub fn awaits_result(&self) -> bool {
        let written = self.0.borrow();
        written.result_due.is_some_and(|due| timer_now() < due)
    }

    /// Waits until term and candidate of the last vote are durable.
    ///
    /// # Errors
    /// If the fsync has failed.
    pub async fn wait_until_durable(&self) -> io::Result<()> {
        let mut written = self.0.subscribe();
        let written = written.wait_for(|it| it.synced.is_some()).await;
        let synced = written.map_err(io::Error::other)?.synced.clone();
        synced.unwrap_or(Ok(())).map_err(io::Error::other)
    }

    pub(super) fn set_own_id(&self, raft_id: u64) {
        self.0.send_modify(|written| written.own_id = Some(raft_id));
    }

    /// Makes a vote durable that was just written. A candidate does not wait for its own vote here, so that it asks for the
    /// others meanwhile. It must call [`Self::wait_until_durable`] before it counts them.
    pub(super) async fn sync(&self, vote: Vote, writer: &DurableWriter) -> io::Result<()> {
        self.start(vote, writer);
        let is_own = self.0.borrow().own_id == Some(vote.leader_id.voted_for);
        if is_own && !vote.committed {
            return Ok(());
        }
        if mutants::is_active(Mutant::OwnVoteUnsynced) && is_own {
            return Ok(());
        }
        if mutants::is_active(Mutant::VoteUnsynced) {
            return Ok(());
        }
        let began = timer_now();
        self.wait_until_durable().await?;
        let due = timer_now() + began.elapsed().min(RESULT_WAIT_MAX);
        self.0.send_modify(|written| written.result_due = Some(due));
        Ok(())
    }

    /// Starts the fsync, if term or candidate is new.
    fn start(&self, vote: Vote, writer: &DurableWriter) {
        let has_choice =
            move |it: &WrittenVote| it.vote.map(|it| it.leader_id) == Some(vote.leader_id);
        let is_new = !has_choice(&self.0.borrow());
        self.0.send_modify(|written| {
            written.vote = Some(vote);
            written.synced.take_if(|_| is_new);
        });
        if is_new {
            let written = Arc::clone(&self.0);
            writer.on_durable(move |result| {
                written.send_modify(|written| {
                    if has_choice(written) {
                        written.synced = Some(result.map_err(|error| error.to_string()));
                    }
                });
            });
        }
    }
}
