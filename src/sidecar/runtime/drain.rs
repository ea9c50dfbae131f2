//! Stops the sidecar in order: it accepts no new claims, refuses waiting ones, and waits for holders. The session is
//! closed only if no claim holds.

use std::time::Duration;

use tokio::time::timeout;

use super::driver::Driver;
use crate::service::DrainView;

/// How long a stop waits until the cluster has confirmed the releases and the end of the session.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

impl Driver {
    /// Starts to stop; see [`crate::service::Sidecar::drain`].
    pub fn start_drain(&self) -> DrainView {
        let (view, is_new) = self.step(|manager, now| {
            let is_new = !manager.is_draining();
            if is_new {
                manager.start_drain(now);
            }
            let until = *self.drain.deadline.get_or_init(|| now + self.drain.timeout);
            (
                DrainView {
                    live_claims: manager.dependent_claims(),
                    time_left: until.since(now),
                },
                is_new,
            )
        });
        if is_new {
            tracing::info!(
                live_claims = view.live_claims,
                "draining: no new claims, waiting for holders"
            );
        }
        view
    }

    /// Waits until a drain starts.
    pub async fn wait_for_drain_start(&self) {
        self.drain.wait_for(|progress| progress.has_started).await;
    }

    /// Waits until no claim needs the sidecar and all give-backs are done, but not longer than the drain timeout.
    pub async fn wait_until_drained(&self) {
        let until = self.drain.deadline.get().copied();
        let left = until.map_or(self.drain.timeout, |until| until.since(self.clock.now()));
        let idle = self.drain.wait_for(|it| it.unfinished_claims == 0);
        if timeout(left, idle).await.is_err() {
            let unfinished_claims = self.step(|manager, _| manager.unfinished_claims());
            tracing::warn!(
                unfinished_claims,
                "stopping although claims hold; their session will expire"
            );
        }
    }

    /// Stops without waiting for holders. Closes the session if no claim holds. Otherwise the session expires later,
    /// because the holders may still be working.
    pub async fn shutdown(&self) {
        self.start_drain();
        let end = self.clock.now() + CLOSE_TIMEOUT;
        // Releases are sent first, so that waiting claims leave their queues at once.
        let idle = self.drain.wait_for(|progress| progress.is_idle);
        if timeout(CLOSE_TIMEOUT, idle).await.is_err() {
            tracing::info!("the cluster did not confirm all releases in time");
        }
        let give_backs = self.step(|manager, _| manager.pending_give_backs());
        if give_backs > 0 {
            tracing::warn!(
                give_backs,
                "stopping before durable claims were given back; a process with the same state directory continues, or their leases expire"
            );
        }
        let closing = self.step_state(|state, now| {
            let can_close = !state.lock_manager.needs_session();
            let caller = can_close
                .then(|| state.lock_manager.close_session(now))
                .flatten()?;
            Some(state.register_caller(caller))
        });
        if let Some(closed) = closing {
            let left = end.since(self.clock.now()).max(CLOSE_TIMEOUT / 2);
            if timeout(left, closed).await.is_err() {
                tracing::info!("the cluster did not confirm the end of the session in time");
            }
            // No claim holds, so a later process has nothing else to continue.
            if give_backs == 0
                && let Some(writer) = &self.state_writer
            {
                self.step(|_, now| writer.remove(now));
            }
        }
        // A failure is logged. The next process then finds the state of an earlier moment, as after a kill.
        self.wait_until_saved().await.ok();
        self.stop_tasks().await;
    }
}
