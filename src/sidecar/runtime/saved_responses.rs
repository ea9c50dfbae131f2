//! Lets responses wait until the state file has what they report. The waits end at once without a state directory, and
//! with one in memory.

use std::time::Duration;

use tokio::time::timeout;

use super::driver::Driver;
use crate::recovery::state_writer::{Barrier, StateWriter};
use crate::service::{ClaimAnswer, ClaimError, Unavailable};
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_table::id::ClaimId;

/// With a record unwritten for this long, calls that need a write fail.
const STALLED_AFTER: Duration = Duration::from_secs(5);
/// With a record unwritten for this long, renewals no longer wait for their own.
const RENEWAL_DELAY_MAX: Duration = Duration::from_millis(100);

impl Driver {
    /// The writer, if its writes can lag.
    pub(super) fn deferred_writer(&self) -> Option<&StateWriter> {
        self.state_writer
            .as_ref()
            .filter(|writer| writer.is_deferred())
    }

    /// Refuses new claims while the state directory hangs. Their grants would block others, and reach nobody.
    pub(super) fn check_state_dir(&self) -> Result<(), Unavailable> {
        let is_stalled = |writer: &StateWriter| writer.delay(self.clock.now()) >= STALLED_AFTER;
        match self.deferred_writer().is_some_and(is_stalled) {
            true => Err(stalled_error()),
            false => Ok(()),
        }
    }

    /// Waits until all changes so far are written. A read of locks could otherwise show an unsaved grant.
    pub(super) async fn wait_until_saved(&self) -> Result<(), Unavailable> {
        let is_saved = self
            .wait_for_barrier(StateWriter::barrier, STALLED_AFTER)
            .await;
        is_saved.then_some(()).ok_or_else(stalled_error)
    }

    /// Waits until an app may learn that this claim is live. A renewal of it need not be written, but usually is.
    pub(super) async fn wait_until_claim_saved(&self, id: &ClaimId) -> Result<(), Unavailable> {
        if !self
            .wait_for_barrier(|writer| writer.claim_barrier(id), STALLED_AFTER)
            .await
        {
            return Err(stalled_error());
        }
        self.wait_for_barrier(StateWriter::barrier, RENEWAL_DELAY_MAX)
            .await;
        Ok(())
    }

    pub(super) fn is_claim_saved(&self, id: &ClaimId) -> bool {
        self.deferred_writer()
            .is_none_or(|writer| writer.has_passed(writer.claim_barrier(id)))
    }

    /// Returns the answer to a claim once it is written. A grant that is not returned is released.
    pub(super) async fn save_answer(
        &self,
        id: &ClaimId,
        answer: Result<ClaimAnswer, ClaimError>,
    ) -> Result<ClaimAnswer, ClaimError> {
        if mutants::is_active(Mutant::GrantUnsaved) {
            return answer;
        }
        let is_grant = matches!(answer, Ok(ClaimAnswer::Granted(_)));
        let mut grant = UndeliveredGrant(is_grant.then_some((self, id)));
        let saved = self.wait_until_saved().await;
        saved.map_err(|error| error.with_unknown_outcome(Some(id.clone())))?;
        grant.0 = None;
        answer
    }

    /// Returns false when the oldest unwritten record has reached `delay_max`.
    async fn wait_for_barrier(
        &self,
        barrier: impl FnOnce(&StateWriter) -> Barrier,
        delay_max: Duration,
    ) -> bool {
        let Some(writer) = self.deferred_writer() else {
            return true;
        };
        let barrier = barrier(writer);
        while !writer.has_passed(barrier) {
            let left = delay_max.saturating_sub(writer.delay(self.clock.now()));
            if left.is_zero() {
                return false;
            }
            // Boxed, because each claim that waits or is bound would otherwise keep room for this rare wait.
            Box::pin(timeout(left, writer.wait_for(barrier))).await.ok();
        }
        true
    }
}

fn stalled_error() -> Unavailable {
    tracing::warn!(
        "a write to the state directory hangs; holders keep their claims, other calls fail"
    );
    Unavailable::StateDirStalled
}

/// Releases a grant whose caller has left or got an error.
struct UndeliveredGrant<'a>(Option<(&'a Driver, &'a ClaimId)>);

impl Drop for UndeliveredGrant<'_> {
    fn drop(&mut self) {
        if let Some((driver, id)) = self.0 {
            driver.step(|manager, now| manager.release_undelivered_grant(now, id));
        }
    }
}
