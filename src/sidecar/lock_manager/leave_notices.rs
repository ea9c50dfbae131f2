//! Finds the holders that the cluster asks to leave, because their lock is closed or about to move.

use std::collections::BTreeMap;

use super::state::LockManager;
use crate::cluster_client::frame::ClusterEvent;
use crate::ids::ClaimKey;
use crate::service::LeaveNotice;
use sidelock_platform::clock::Instant;
use sidelock_table::id::{Revision, Seq};

impl LockManager {
    /// Notifies a claim, or the holders under a delegation. On each new stream, the leader repeats the request with revision 0.
    pub(super) fn notify_holders(&mut self, claim: Seq, revision: Revision, notice: &LeaveNotice) {
        let is_repeated = revision == Revision(0);
        let holders = match self.delegations.find_by_seq(claim) {
            Some(lock) => self.delegations.holders_of(lock),
            None if is_repeated => Vec::from_iter(self.claims.key_by_seq(claim)),
            None => Vec::from_iter(self.claims.claim_if_newer(claim, revision)),
        };
        for key in holders {
            if !is_repeated || !self.has_notice(key, notice) {
                self.handle_leave_request(key, notice.clone());
            }
        }
    }

    /// Notifies holders whose delegation was returned just before its notice came, usually because of the same closure. Walks
    /// over all claims, so it takes all notices of a frame.
    pub(super) fn notify_retained_holders(&mut self, notices: &BTreeMap<Seq, LeaveNotice>) {
        if notices.is_empty() {
            return;
        }
        let claims = self.claims.iter();
        let retained =
            claims.filter_map(|(key, claim)| Some((key, notices.get(&claim.delegation_seq?)?)));
        for (key, notice) in retained.collect::<Vec<_>>() {
            if !self.has_notice(key, notice) {
                self.handle_leave_request(key, notice.clone());
            }
        }
    }

    fn has_notice(&self, key: ClaimKey, notice: &LeaveNotice) -> bool {
        let known = self.claims.get(key).and_then(|it| it.leave_notice.as_ref());
        known.is_some_and(|known| known.reason == notice.reason)
    }
}

/// The notices among these events, by claim or delegation.
pub(super) fn leave_notices(now: Instant, events: &[ClusterEvent]) -> BTreeMap<Seq, LeaveNotice> {
    let mut notices = BTreeMap::new();
    for event in events {
        if let ClusterEvent::LeaveRequested {
            claim,
            reason,
            grace,
            ..
        } = event
        {
            let (reason, deadline) = (reason.clone(), now + *grace);
            notices.insert(*claim, LeaveNotice { reason, deadline });
        }
    }
    notices
}
