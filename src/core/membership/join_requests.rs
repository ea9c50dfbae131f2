//! The nodes that have recently asked to join the cluster. Operators decide about them.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;

use crate::raft_types::Member;
use sidelock_platform::clock::Instant;

/// A further request replaces the oldest one.
const JOIN_REQUESTS_MAX: usize = 64;
/// Waiting nodes repeat their request every second. A node that has not done so for this time is gone.
const AGE_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub struct JoinRequests(Mutex<BTreeMap<u16, (Instant, Member)>>);

impl JoinRequests {
    pub fn record(&self, now: Instant, member: Member) {
        let mut known = self.0.lock();
        if known.len() >= JOIN_REQUESTS_MAX && !known.contains_key(&member.node_id) {
            let oldest = known.iter().min_by_key(|(_, (asked_at, _))| *asked_at);
            if let Some(node_id) = oldest.map(|(node_id, _)| *node_id) {
                known.remove(&node_id);
            }
        }
        known.insert(member.node_id, (now, member));
    }

    /// The current requests, by node id.
    pub fn recent(&self, now: Instant) -> BTreeMap<u16, Member> {
        let mut known = self.0.lock();
        known.retain(|_, (asked_at, _)| now.since(*asked_at) <= AGE_MAX);
        known
            .iter()
            .map(|(node_id, (_, member))| (*node_id, member.clone()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: u64) -> Instant {
        Instant::from_boot(Duration::from_secs(second))
    }

    fn node(node_id: u16) -> Member {
        Member {
            node_id,
            ..Member::default()
        }
    }

    #[test]
    fn a_node_that_stops_asking_is_forgotten() {
        let list = JoinRequests::default();
        list.record(at(0), node(4));
        list.record(at(9), node(5));
        assert_eq!(list.recent(at(10)).into_keys().collect::<Vec<_>>(), [4, 5]);
        assert_eq!(list.recent(at(11)).into_keys().collect::<Vec<_>>(), [5]);
    }

    #[test]
    fn the_list_is_bounded_and_forgets_the_oldest() {
        let list = JoinRequests::default();
        for node_id in 1..=65 {
            list.record(at(u64::from(node_id) / 10), node(node_id));
        }
        let kept = list.recent(at(7));
        assert_eq!(kept.len(), JOIN_REQUESTS_MAX);
        assert!(!kept.contains_key(&1) && kept.contains_key(&65));
    }
}
