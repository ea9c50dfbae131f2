//! Names the claim that has blocked a wait, and the holder at a timeout.

use std::time::Duration;

use crate::claims::claim::{Claim, ClaimPhase};
use crate::ids::ClaimKey;
use crate::lock_manager::step::Step;
use crate::service::LockContention;
use crate::session::cluster_session::ClusterSession;
use crate::telemetry_event::TelemetryEvent;
use sidelock_platform::clock::Instant;
use sidelock_table::claim::{ClaimInfo, Mode};
use sidelock_table::id::Seq;
use sidelock_table::views::contention::WaitReport;
use sidelock_telemetry::blame::{Blame, Hold, IndexedHold, earlier_by};

impl Step<'_> {
    pub fn handle_wait_report(&mut self, report: WaitReport) {
        let key = self
            .claims
            .key_of(report.durable_id.as_ref().unwrap_or(&report.claim_id));
        match key.and_then(|key| Some((key, self.claims.get(key)?))) {
            Some((key, claim)) if claim.is_waiting() => {
                self.blockers.record_report(self.now, key, claim, report)
            }
            _ => self.telemetry.record(|| {
                TelemetryEvent::WaitReportedLate(report.claim_id, report.blocker.map(Box::new))
            }),
        }
    }

    /// A claim waits no more.
    pub fn settle_blame(&mut self, key: ClaimKey) {
        let Some(claim) = self.claims.get(key) else {
            return;
        };
        let has_waited = claim.queue_entry.is_some();
        let verdict = has_waited.then(|| (self.blame(key, claim), self.blockers.has_report(key)));
        self.blockers.remove_waiter(key, &claim.request.locks);
        if let Some((blame, is_reported)) = verdict {
            self.claims.set_blame(key, blame, is_reported);
        }
    }

    /// A claim has ended after it held for this time.
    pub fn remember_hold(&mut self, key: ClaimKey, held: Duration) {
        let Some(claim) = self.claims.get(key) else {
            return;
        };
        for lock in &claim.request.locks {
            let hold = || {
                own_hold(
                    self.session,
                    claim,
                    lock.mode,
                    earlier_by(self.now, held),
                    self.now,
                )
            };
            self.blockers.record_hold(&lock.name, hold);
        }
    }

    /// For a wait that times out now. Replaces the holder from the start of the wait if a later one is known.
    pub fn explain_timeout(&self, key: ClaimKey, claim: &Claim, contention: &mut LockContention) {
        // The leader's report is late, and the lock may have had many holders since the last one that is known here.
        if claim.is_withdrawing() && !self.blockers.has_report(key) {
            contention.holder = None;
            return;
        }
        let locks = &claim.request.locks;
        contention.blame = self.blame(key, claim).map(Box::new);
        if let Some((_, hold)) = self.local_holder(key, claim) {
            contention.holder = Some(Box::new(hold.claim));
        } else if let Some((index, holder)) = self.blockers.holder(key, locks) {
            contention.lock = locks[index].name.clone();
            contention.holder = Some(Box::new(holder.hold.claim));
            contention.lease_left = holder.expires_at.map(|at| at.since(self.now));
        } else if self.blockers.has_report(key) {
            contention.holder = None;
        }
    }

    fn blame(&self, key: ClaimKey, claim: &Claim) -> Option<Blame> {
        self.blockers
            .blame(self.now, key, claim, self.local_holder(key, claim))
    }

    /// The first holder under the delegation of a waiter's lock.
    fn local_holder(&self, key: ClaimKey, waiter: &Claim) -> Option<IndexedHold> {
        let lock = self
            .delegations
            .find_held(&waiter.request.locks.first()?.name)?;
        let holder = lock.holders.first().filter(|it| it.key != key)?;
        let claim = self.claims.get(holder.key)?;
        let ClaimPhase::Held { since, .. } = claim.phase else {
            return None;
        };
        Some((
            0,
            own_hold(self.session, claim, holder.mode, since, self.now),
        ))
    }
}

fn own_hold(
    session: &ClusterSession,
    claim: &Claim,
    mode: Mode,
    start: Instant,
    end: Instant,
) -> Hold {
    let info = ClaimInfo {
        claim_id: claim.shown_id().clone(),
        owner: claim.shown_owner(),
        ..claim.info()
    };
    Hold {
        claim: session.summary(claim.seq().unwrap_or(Seq(0)), info),
        is_shared: mode == Mode::Shared,
        start,
        end,
    }
}
