//! Sends one request to several clusters. A cluster that hangs delays the answers of the others only a little, and only at
//! first.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use tokio::time::timeout;

use super::members::Member;
use super::merged_lists::merge_reads;
use super::router::FleetSidecar;
use crate::service::{Consistency, ReadResult, Unavailable};

/// How long to wait for further answers, once a request can do without them.
#[derive(Debug, Clone, Copy)]
pub(super) struct Grace {
    pub(super) usual: Duration,
    /// If only [silent](Member::is_silent) clusters are left.
    silent: Duration,
}

/// What each cluster has answered in time.
pub(super) type Answers<T> = Vec<(Arc<Member>, Option<T>)>;

impl FleetSidecar {
    /// 1.5 s by default. A cluster without a quorum may still answer from a follower.
    pub(super) fn list_grace(&self) -> Grace {
        Grace {
            usual: self.outage_timeout() / 2,
            silent: self.outage_timeout() / 10,
        }
    }

    /// 300 ms by default: a round trip to another continent, and well below the leases that wait for a renewal.
    pub(super) fn lookup_grace(&self) -> Grace {
        Grace {
            usual: self.outage_timeout() / 10,
            silent: Duration::ZERO,
        }
    }

    /// Calls all `members` at once. The grace begins when the answers so far are enough.
    pub(super) async fn fan_out<T, F: Future<Output = T>>(
        &self,
        members: Vec<Arc<Member>>,
        call: impl Fn(Arc<Member>) -> F,
        is_enough: impl Fn(&Answers<T>) -> bool,
        grace: Grace,
    ) -> Answers<T> {
        let mut calls = FuturesUnordered::new();
        let mut answers: Answers<T> = Vec::new();
        for (index, member) in members.into_iter().enumerate() {
            let answer = call(member.clone());
            calls.push(async move { (index, answer.await) });
            answers.push((member, None));
        }
        let mut enough_since = None;
        loop {
            let now = self.now();
            enough_since = enough_since.or_else(|| is_enough(&answers).then_some(now));
            let longest = match unanswered(&answers).all(|member| member.is_silent(now)) {
                true => grace.silent,
                false => grace.usual,
            };
            let next = match enough_since.map(|since| longest.saturating_sub(now.since(since))) {
                None => calls.next().await,
                Some(left) => timeout(left, calls.next()).await.unwrap_or(None),
            };
            let Some((index, answer)) = next else {
                break;
            };
            answers[index].1 = Some(answer);
        }
        for member in unanswered(&answers) {
            // After this time, the mode of its driver shows an outage.
            member.mark_silent(self.now(), self.outage_timeout());
        }
        answers
    }

    /// Reads from all clusters, and names those that do not answer. A linearizable read fails instead.
    pub(super) async fn read_all<T, F>(
        &self,
        consistency: Consistency,
        read: impl Fn(Arc<Member>) -> F,
        merge: impl FnMut(T, T) -> T,
    ) -> Result<ReadResult<T>, Unavailable>
    where
        F: Future<Output = Result<ReadResult<T>, Unavailable>>,
    {
        if !self.has_fleet() {
            let answer = read(self.home().clone()).await;
            if !self.has_fleet() {
                return answer;
            }
        }
        let is_enough = |answers: &Answers<Result<ReadResult<T>, Unavailable>>| {
            consistency != Consistency::Linearizable
                && answers.iter().any(|(_, it)| matches!(it, Some(Ok(_))))
        };
        let answers = self.fan_out(self.all_members(), read, is_enough, self.list_grace());
        let answers = answers.await.into_iter();
        let reads = answers.map(|(member, read)| (self.cluster_name(&member), read));
        merge_reads(reads.collect(), consistency, merge)
    }
}

fn unanswered<T>(answers: &Answers<T>) -> impl Iterator<Item = &Arc<Member>> {
    let missing = answers.iter().filter(|(_, answer)| answer.is_none());
    missing.map(|(member, _)| member)
}
