//! The queries of one stream that are being answered.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt};
use futures::stream::{FuturesUnordered, StreamExt};
use tokio::task::coop::unconstrained;

use crate::reports::leader_telemetry::LeaderTelemetry;
use sidelock_wire::query_class::QueryClass;
use sidelock_wire::v1;

/// Concurrent reads of one sidecar, including long polls. More than a sidecar sends, because a node also keeps those whose app
/// has left.
const QUERIES_MAX: usize = 16_384;
/// The same for each of the other classes.
const CLAIM_QUERIES_MAX: usize = 32_768;
/// After so many replies or so much time, a stream lets other tasks run. One read can take a millisecond.
const TURN_REPLIES_MAX: usize = 256;
const TURN_TIME_MAX: Duration = Duration::from_millis(1);

#[derive(Default)]
pub(super) struct RunningQueries {
    answers: FuturesUnordered<BoxFuture<'static, (QueryClass, v1::QueryReply)>>,
    counts: [usize; QueryClass::ALL.len()],
}

/// Replies that were ready together.
pub(super) struct QueryTurn {
    pub(super) replies: Vec<v1::QueryReply>,
    /// Whether more may be ready. The caller then yields.
    pub(super) is_used_up: bool,
}

impl RunningQueries {
    pub(super) fn has_room(&self, class: QueryClass) -> bool {
        let count_max = match class {
            QueryClass::Read => QUERIES_MAX,
            _ => CLAIM_QUERIES_MAX,
        };
        self.counts[class as usize] < count_max
    }

    /// Queries start in the order of these calls.
    pub(super) fn push(
        &mut self,
        class: QueryClass,
        answer: impl Future<Output = v1::QueryReply> + Send + 'static,
    ) {
        self.counts[class as usize] += 1;
        // Turns replace tokio's budget. Once that is used up, each of thousands of ready queries would be polled in vain.
        let answer = unconstrained(answer).map(move |reply| (class, reply));
        self.answers.push(answer.boxed());
    }

    /// Waits for at least one reply. Safe to cancel.
    pub(super) async fn next_turn(&mut self, clock: &LeaderTelemetry) -> QueryTurn {
        poll_fn(|context| {
            if self.answers.is_empty() {
                return Poll::Pending;
            }
            let end = clock.now() + TURN_TIME_MAX;
            let (mut replies, mut is_used_up) = (Vec::new(), false);
            while !is_used_up
                && let Poll::Ready(Some((class, reply))) = self.answers.poll_next_unpin(context)
            {
                self.counts[class as usize] -= 1;
                replies.push(reply);
                is_used_up = replies.len() == TURN_REPLIES_MAX || clock.now() >= end;
            }
            match replies.is_empty() {
                true => Poll::Pending,
                false => Poll::Ready(QueryTurn {
                    replies,
                    is_used_up,
                }),
            }
        })
        .await
    }
}
