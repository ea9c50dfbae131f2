//! Leaves out appends that only report a commit, if the next entries report it too.
//!
//! Raft reports each commit to the followers at once. Under load, the next entries follow immediately and report it as
//! well, so the extra messages would double the traffic between nodes. The commit waits for at most [`COMMIT_DELAY_MAX`];
//! entries never wait. A follower that applies a commit later also starts its timers later, as with a slower network, so
//! no lease gets shorter. The reply to the later append covers the one that was left out.

use std::pin::Pin;
use std::time::Duration;

use futures::stream::{self, BoxStream, Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use tokio::time::{Instant, Sleep, sleep_until};

use crate::raft_types::{LogId, TypeConfig};
use crate::timings::timer_now;

/// How long a commit waits for the next entries. The followers of an idle cluster lag by this time.
pub const COMMIT_DELAY_MAX: Duration = Duration::from_millis(5);
/// How long a follower of a busy cluster gathers commits. Applying them takes a tenth of that time, which a failover may have to wait.
const APPLY_INTERVAL: Duration = Duration::from_millis(20);

type AppendRequest = AppendEntriesRequest<TypeConfig>;

struct CommitMerger {
    input: BoxStream<'static, AppendRequest>,
    /// The last entry that was sent to this node.
    last_sent: Option<LogId>,
    /// Read from the input, but not sent yet.
    pending: Option<AppendRequest>,
    has_started: bool,
    /// Kept between commits. To extend a timer is free, but a new one costs a system call.
    timer: Option<Pin<Box<Sleep>>>,
}

/// Leaves out appends without entries if another append follows within [`COMMIT_DELAY_MAX`].
pub fn merge_commits(
    input: impl Stream<Item = AppendRequest> + Send + 'static,
) -> impl Stream<Item = AppendRequest> + Send + Unpin + 'static {
    let merger = CommitMerger {
        // Fused, because the merger polls the input again if it ends while a commit waits. openraft's stream would panic.
        input: input.fuse().boxed(),
        last_sent: None,
        pending: None,
        has_started: false,
        timer: None,
    };
    let merged = stream::unfold(merger, |mut merger| async move {
        let append = merger.next_append().await?;
        Some((append, merger))
    });
    merged.boxed()
}

impl CommitMerger {
    async fn next_append(&mut self) -> Option<AppendRequest> {
        let mut append = match self.pending.take() {
            Some(append) => append,
            None => self.input.next().await?,
        };
        while self.is_commit_only(&append) {
            match self.next_in_time().await {
                // The next append starts at the same entry, so it reports this commit or a later one.
                Some(next) if next.prev_log_id == append.prev_log_id => append = next,
                Some(next) => {
                    self.pending = Some(next);
                    break;
                }
                // The time is over, or the input has ended.
                None => break,
            }
        }
        self.has_started = true;
        if let Some(last) = append.entries.last() {
            self.last_sent = Some(last.log_id);
        }
        Some(append)
    }

    async fn next_in_time(&mut self) -> Option<AppendRequest> {
        let due = timer_now() + COMMIT_DELAY_MAX;
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(due)));
        timer.as_mut().reset(due);
        tokio::select! {
            biased;
            next = self.input.next() => next,
            () = timer => None,
        }
    }

    /// The first append of a stream asks which entries the node has. It is always sent.
    fn is_commit_only(&self, append: &AppendRequest) -> bool {
        self.has_started && append.entries.is_empty() && append.prev_log_id == self.last_sent
    }
}

/// Lets a follower learn of commits once in [`APPLY_INTERVAL`] while entries keep coming. It then applies several entries for
/// each wake-up of its apply thread. The last commit of a series arrives without entries, and is not held back.
#[derive(Default)]
pub(super) struct CommitPacer {
    passed: Option<(Instant, Option<LogId>)>,
}

impl CommitPacer {
    pub(super) fn pace(&mut self, now: Instant, append: &mut AppendRequest) {
        match self.passed {
            Some((at, commit)) if !append.entries.is_empty() && now < at + APPLY_INTERVAL => {
                append.leader_commit = append.leader_commit.min(commit);
            }
            _ => self.passed = Some((now, append.leader_commit)),
        }
    }
}

#[cfg(test)]
mod tests {
    use openraft::EntryPayload;
    use openraft::vote::leader_id_std::{CommittedLeaderId, LeaderId};
    use tokio::sync::mpsc;
    use tokio_stream::wrappers::ReceiverStream;

    use super::*;
    use crate::raft_types::{LogEntry, Vote};

    fn log_id(index: u64) -> LogId {
        LogId {
            leader_id: CommittedLeaderId::new(1),
            index,
        }
    }

    /// An append with the entries after `prev` up to `last`.
    fn append(prev: u64, last: u64, commit: u64) -> AppendRequest {
        AppendRequest {
            vote: Vote {
                leader_id: LeaderId {
                    term: 1,
                    voted_for: 1,
                },
                committed: true,
            },
            prev_log_id: Some(log_id(prev)),
            leader_commit: Some(log_id(commit)),
            entries: (prev + 1..=last)
                .map(|index| LogEntry {
                    log_id: log_id(index),
                    payload: EntryPayload::Blank,
                })
                .collect(),
        }
    }

    /// The appends that are sent, as (prev, number of entries, commit), if all `appends` are ready at once.
    async fn merged_appends(appends: Vec<AppendRequest>) -> Vec<(u64, usize, u64)> {
        let merged = merge_commits(stream::iter(appends));
        let shown = merged.map(|append| {
            let index = |id: Option<LogId>| id.map_or(0, |id| id.index);
            let (prev, commit) = (index(append.prev_log_id), index(append.leader_commit));
            (prev, append.entries.len(), commit)
        });
        shown.collect().await
    }

    #[tokio::test]
    async fn a_commit_is_sent_with_the_next_entries() {
        let appends = vec![
            append(0, 0, 0),
            append(0, 3, 0),
            append(3, 3, 2),
            append(3, 3, 3),
            append(3, 4, 3),
        ];
        assert_eq!(
            merged_appends(appends).await,
            [(0, 0, 0), (0, 3, 0), (3, 1, 3)]
        );
    }

    #[test]
    fn a_follower_learns_of_commits_in_batches_and_of_the_last_one_at_once() {
        let (mut pacer, start) = (CommitPacer::default(), timer_now());
        for (ms, commit, last, passed) in
            [(0, 1, 2, 1), (19, 2, 3, 1), (20, 3, 4, 3), (21, 4, 4, 4)]
        {
            let mut append = append(commit, last, commit);
            pacer.pace(start + Duration::from_millis(ms), &mut append);
            assert_eq!(append.leader_commit, Some(log_id(passed)));
        }
    }

    #[tokio::test]
    async fn the_first_and_the_last_append_are_sent() {
        let appends = vec![append(5, 5, 4), append(5, 6, 4), append(6, 6, 6)];
        assert_eq!(
            merged_appends(appends).await,
            [(5, 0, 4), (5, 1, 4), (6, 0, 6)]
        );
    }

    #[tokio::test]
    async fn an_append_that_starts_at_another_entry_replaces_none() {
        let appends = vec![append(0, 3, 0), append(3, 3, 3), append(1, 3, 3)];
        assert_eq!(
            merged_appends(appends).await,
            [(0, 3, 0), (3, 0, 3), (1, 2, 3)]
        );
    }

    /// openraft's own stream panics if it is polled after its end, which happened when a leader transferred its leadership
    /// under load.
    #[tokio::test]
    async fn an_input_that_ends_after_a_commit_is_not_polled_again() {
        let appends = vec![append(0, 1, 0), append(1, 1, 1)].into_iter();
        let input = stream::unfold(appends, |mut rest| async { Some((rest.next()?, rest)) });
        let sent: Vec<usize> = merge_commits(input.boxed())
            .map(|append| append.entries.len())
            .collect()
            .await;
        assert_eq!(sent, [1, 0]);
    }

    #[tokio::test]
    async fn a_commit_without_further_entries_is_sent_after_the_delay() {
        let (sender, input) = mpsc::channel(4);
        let mut merged = merge_commits(ReceiverStream::new(input));
        for append in [append(0, 1, 0), append(1, 1, 1)] {
            sender.send(append).await.expect("there is room");
        }
        assert_eq!(
            merged.next().await.map(|append| append.entries.len()),
            Some(1)
        );
        // No further append follows, and the input stays open.
        let commit = merged.next().await.and_then(|append| append.leader_commit);
        assert_eq!(commit, Some(log_id(1)));
        drop(sender);
        assert!(merged.next().await.is_none());
    }
}
