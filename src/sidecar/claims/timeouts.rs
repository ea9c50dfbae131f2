//! Timeouts of claims: waits and leases that end, releases that `min_hold` has delayed.

use std::time::Duration;

use super::claim::{Claim, ClaimPhase, NextTimeout};
use super::store::Claims;
use super::withdrawal::Withdrawal;
use crate::ids::{CallerId, ClaimKey};
use crate::service::ClaimReason;
use sidelock_platform::clock::Instant;
use sidelock_table::id::Seq;

/// A timeout that the lock manager must handle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClaimTimeout {
    /// The cluster has not replied to these callers in time.
    NoReply(Vec<CallerId>),
    /// The wait of these callers is over.
    WaitOver(Vec<CallerId>),
    /// See [`Withdrawal::next_step`].
    Withdrawal,
    /// The claim has waited long enough, and ends.
    Cancel(ClaimReason),
    /// The app's lease is over.
    Expire,
    /// The claim has held for as long as it may.
    Revoke,
    /// See [`Claim::drain_deadline`].
    DrainDeadline,
    /// The next request about a durable claim is due.
    CallCluster,
    /// The minimum hold time is over: the release can be sent.
    SendRelease {
        /// The claim's number in the cluster.
        seq: Seq,
        /// How long it waited.
        waited: Duration,
        /// How long it held.
        held: Duration,
    },
}

impl Claims {
    /// See [`Claim::drain_deadline`].
    pub fn set_drain_deadline(&mut self, key: ClaimKey, at: Instant) {
        self.touch(key, |claim| claim.drain_deadline = Some(at));
    }

    pub fn set_withdrawal(&mut self, key: ClaimKey, withdrawal: Withdrawal) {
        self.touch(key, |claim| claim.withdrawal = withdrawal);
    }

    /// The next thing that is due for a claim. To be called until it returns `None`.
    pub fn take_due_timeout(
        &mut self,
        now: Instant,
        key: ClaimKey,
        is_cluster_slow: bool,
    ) -> Option<ClaimTimeout> {
        loop {
            let claim = self.get(key)?;
            let (_, timeout) = claim.next_timeout().filter(|(at, _)| *at <= now)?;
            match timeout {
                NextTimeout::CallerWait => {
                    let is_requested = matches!(claim.phase, ClaimPhase::Requested);
                    let callers =
                        self.touch(key, |claim| take_due_callers(claim, now, is_cluster_slow))?;
                    if callers.is_empty() {
                        continue;
                    }
                    return Some(match is_requested {
                        true => ClaimTimeout::NoReply(callers),
                        false => ClaimTimeout::WaitOver(callers),
                    });
                }
                NextTimeout::QueueWait => {
                    return Some(ClaimTimeout::Cancel(ClaimReason::WaitTimeout));
                }
                NextTimeout::Attendance => {
                    // People take longer to consent than a lease lasts.
                    let awaits_consent = claim
                        .lease
                        .at_cluster()
                        .is_some_and(|it| it.consents.is_some());
                    let is_attended =
                        awaits_consent || claim.is_watched() || !claim.callers.is_empty();
                    if !is_attended {
                        return Some(ClaimTimeout::Cancel(ClaimReason::Unattended));
                    }
                    self.touch(key, |claim| {
                        claim.attended_until = now + attendance_ttl(claim)
                    });
                }
                NextTimeout::ClusterCall => {
                    self.change_lease(key, |lease| lease.call_at = None);
                    return Some(ClaimTimeout::CallCluster);
                }
                NextTimeout::Withdrawal => return Some(ClaimTimeout::Withdrawal),
                NextTimeout::Lease => return Some(ClaimTimeout::Expire),
                NextTimeout::HoldLimit => return Some(ClaimTimeout::Revoke),
                NextTimeout::DrainDeadline => return Some(ClaimTimeout::DrainDeadline),
                NextTimeout::MinHold => {
                    let seq = claim.seq();
                    let (waited, held) = (claim.waited.unwrap_or_default(), claim.request.min_hold);
                    self.reschedule_release(key, None);
                    if let Some(seq) = seq {
                        return Some(ClaimTimeout::SendRelease { seq, waited, held });
                    }
                }
                NextTimeout::Forget => {
                    self.remove(key);
                    return None;
                }
            }
        }
    }
}

fn take_due_callers(claim: &mut Claim, now: Instant, is_cluster_slow: bool) -> Vec<CallerId> {
    for caller in claim.callers.iter_mut().filter(|_| is_cluster_slow) {
        caller.reply_deadline = caller.slow_reply_deadline;
    }
    let callers = std::mem::take(&mut claim.callers).into_iter();
    let (due, waiting): (Vec<_>, Vec<_>) =
        callers.partition(|caller| claim.deadline_of(caller) <= now);
    claim.callers = waiting;
    due.into_iter().map(|caller| caller.id).collect()
}

/// Never zero, or the timeout would be due again at once. The API does not accept such a lease, but a damaged state
/// file may have one.
fn attendance_ttl(claim: &Claim) -> Duration {
    claim.ttl.max(Duration::from_millis(1))
}
