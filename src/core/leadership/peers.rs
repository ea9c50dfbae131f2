//! What this node knows of each other member from its polls.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use super::delays::{Delay, LinkDelay};
use super::report::MemberReport;
use crate::timings::POLL_WINDOW;

#[derive(Debug, Default)]
pub struct PeerTable(BTreeMap<u64, Peer>);

#[derive(Debug, Default)]
struct Peer {
    link: LinkDelay,
    /// When each call began that is under way. There are several only if a decision needs new answers.
    calls: BTreeSet<Instant>,
    answer: Option<Answer>,
    /// Whether a call has failed since the answer.
    has_failed: bool,
}

#[derive(Debug)]
pub struct Answer {
    pub called_at: Instant,
    pub took: Duration,
    pub report: MemberReport,
}

impl PeerTable {
    pub fn set_members(&mut self, ids: impl Iterator<Item = u64>) {
        let mut known = std::mem::take(&mut self.0);
        let peers = ids.map(|id| (id, known.remove(&id).unwrap_or_default()));
        self.0 = peers.collect();
    }

    /// Returns the members to call now: all, or those to which no call is under way.
    pub fn start_calls(&mut self, now: Instant, calls_all: bool) -> Vec<u64> {
        let peers = self.0.iter_mut();
        let due = peers.filter(|(_, it)| calls_all || it.calls.is_empty());
        due.filter_map(|(id, it)| it.calls.insert(now).then_some(*id))
            .collect()
    }

    /// A call has ended, with a report unless it has failed. Returns false if a later call has been answered already.
    pub fn record_reply(
        &mut self,
        now: Instant,
        id: u64,
        called_at: Instant,
        report: Option<MemberReport>,
    ) -> bool {
        let Some(peer) = self.0.get_mut(&id) else {
            return false;
        };
        if !peer.calls.remove(&called_at) {
            return false;
        }
        let took = now - called_at;
        peer.link.record_call(report.as_ref().map(|_| took));
        peer.has_failed = report.is_none();
        if let Some(report) = report {
            peer.calls.retain(|at| *at > called_at);
            peer.answer = Some(Answer {
                called_at,
                took,
                report,
            });
        }
        true
    }

    /// Takes a sample of each link. `broken` are the members to which a call of Raft has failed since the last one.
    pub fn sample_links(&mut self, now: Instant, broken: &BTreeSet<u64>) -> BTreeMap<u64, Delay> {
        let links = self.0.iter_mut().map(|(id, peer)| {
            let unanswered_for = peer.calls.first().map_or(Duration::ZERO, |at| now - *at);
            peer.link.sample(unanswered_for, broken.contains(id));
            (*id, peer.link.estimate())
        });
        links.collect()
    }

    /// By how much the last call has taken longer than usual.
    pub fn latest_excess(&self, id: u64) -> Option<Duration> {
        Some(self.0.get(&id)?.link.excess.latest())
    }

    /// The reports that are recent enough for a comparison.
    pub fn reports(&self, now: Instant) -> impl Iterator<Item = (u64, &MemberReport)> {
        self.0.iter().filter_map(move |(id, peer)| {
            let answer = peer.answer.as_ref()?;
            (now < answer.called_at + answer.took + POLL_WINDOW).then_some((*id, &answer.report))
        })
    }

    pub fn last_report(&self, id: u64) -> Option<&MemberReport> {
        Some(&self.0.get(&id)?.answer.as_ref()?.report)
    }

    /// The last answer of a member, unless a call has failed since, or its disk hangs.
    pub fn answer(&self, id: u64) -> Option<&Answer> {
        let peer = self.0.get(&id).filter(|it| !it.has_failed)?;
        peer.answer.as_ref().filter(|it| !it.report.is_disk_hung)
    }
}
