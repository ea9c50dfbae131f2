//! Operations of apps on their claims: read, watch, renew, bind to a stream. Each method first does what is due for the
//! claim, so that no response shows a claim whose time is over.

use std::sync::Arc;
use std::time::Duration;

use super::responses::{ClaimResult, Completion, ViewResult};
use super::state::LockManager;
use crate::claims::claim::Claim;
use crate::claims::lifecycle::EndOptions;
use crate::claims::view::claim_view_at_event;
use crate::ids::{CallerId, ClaimKey};
use crate::service::{
    Binding, ClaimAnswer, ClaimError, ClaimEvent, ClaimEventKind, ClaimReason, ClaimState,
    ClaimView, Page,
};
use crate::session::operation_queue::OperationPurpose;
use sidelock_config::limits::TTL_MS_MAX;
use sidelock_platform::clock::Instant;
use sidelock_table::claim::EndCause;
use sidelock_table::command::Operation;
use sidelock_table::id::ClaimId;

/// A page of claims ends after this many, even if it has fewer items than requested.
const LIST_SCAN_MAX: usize = 10_000;

impl LockManager {
    /// The response for a caller that was granted a claim. It shows the claim as it is now, some time after the grant.
    pub fn confirm_grant(&mut self, now: Instant, answer: ClaimAnswer) -> ClaimResult {
        let (granted, wrap): (ClaimView, fn(ClaimView) -> ClaimAnswer) = match answer {
            ClaimAnswer::Granted(view) => (view, ClaimAnswer::Granted),
            // The cluster has just reported the claim.
            ClaimAnswer::AlreadyGranted(view) if view.is_durable => {
                return Ok(ClaimAnswer::AlreadyGranted(view));
            }
            ClaimAnswer::AlreadyGranted(view) => (view, ClaimAnswer::AlreadyGranted),
            ClaimAnswer::Queued(view) => return Ok(ClaimAnswer::Queued(view)),
        };
        let key = self.expect_claim(now, &granted.claim_id)?;
        let mut view = self.view(now, key);
        view.replayed = granted.replayed;
        match view.state {
            ClaimState::Granted => Ok(wrap(view)),
            _ => Err(not_granted_error(view)),
        }
    }

    /// The present state of a claim. Reading keeps a claim with `queue` alive.
    pub fn read_claim(&mut self, now: Instant, id: &ClaimId) -> ViewResult {
        let key = self.expect_claim(now, id)?;
        self.claims.attend(now, key);
        self.claims.mark_shown(key);
        Ok(self.view(now, key))
    }

    /// Whether this sidecar remembers a claim with this id, or has renewed one.
    pub fn has_claim(&mut self, now: Instant, id: &ClaimId) -> bool {
        self.find_claim(now, id).is_some() || self.promises.last(id).is_some()
    }

    /// A caller that gets a response when the claim changes. `None` if there is no such claim, or if it has ended.
    pub fn watch_claim(&mut self, id: &ClaimId) -> Option<CallerId> {
        let caller = self.responses.new_caller();
        self.claims.watch(id, caller).then_some(caller)
    }

    /// The events after `after`, which can be none yet, and whether more can follow. If `after` is `None`, or so old
    /// that events are missing, there is one event with the present state.
    pub fn claim_events(
        &mut self,
        now: Instant,
        id: &ClaimId,
        after: Option<u64>,
    ) -> Result<(Vec<ClaimEvent>, bool), ClaimError> {
        let view = self.read_claim(now, id)?;
        let key = self.claims.key_of(id);
        let Some(claim) = key.and_then(|key| self.claims.get(key)) else {
            return Err(ClaimError::NotFound(id.clone()));
        };
        let has_more = !claim.has_ended();
        let Some(events) = after.and_then(|after| claim.events.events_after(after)) else {
            let present = ClaimEvent {
                revision: view.revision,
                kind: ClaimEventKind::State,
                view,
            };
            return Ok((vec![present], has_more));
        };
        let events: Vec<(u64, ClaimEventKind)> = events.collect();
        let with_view = |(index, &(revision, kind)): (usize, &(u64, ClaimEventKind))| {
            let later = events[index + 1..].iter().map(|(_, kind)| *kind);
            ClaimEvent {
                revision,
                kind,
                view: claim_view_at_event(&view, (revision, kind), later),
            }
        };
        Ok((events.iter().enumerate().map(with_view).collect(), has_more))
    }

    /// Renews a claim of the session, and publishes a value if there is one. Apps enter through [`Self::renew_by_id`].
    pub fn renew_claim(
        &mut self,
        now: Instant,
        id: &ClaimId,
        ttl: Option<Duration>,
        value: Option<Arc<str>>,
    ) -> Completion<ViewResult> {
        let key = match self.expect_claim(now, id) {
            Ok(key) => key,
            Err(error) => return Completion::Ready(Err(error)),
        };
        let view = self.view(now, key);
        if !matches!(view.state, ClaimState::Granted | ClaimState::Queued) {
            return Completion::Ready(Err(not_granted_error(view)));
        }
        if ttl > Some(Duration::from_millis(TTL_MS_MAX)) {
            let text =
                format!("`ttl_ms` must be at most {TTL_MS_MAX}, unless the claim is durable");
            return Completion::Ready(Err(ClaimError::Invalid(text)));
        }
        if value.is_some() && view.state == ClaimState::Queued {
            let bytes = self.claims.bytes_for_value(value.as_deref());
            if let Err(error) = self.check_memory(now, bytes) {
                self.claims.renew(now, key, ttl, None);
                return Completion::Ready(Err(error));
            }
        }
        if value.is_some()
            && view.state == ClaimState::Granted
            && let Some(lock) = self.claims.get(key).and_then(Claim::local_lock)
        {
            // Everybody can read the value, so the cluster must know the claim by name.
            self.hand_over_lock(now, lock);
        }
        let publish = self.claims.renew(now, key, ttl, value);
        self.process_local_locks(now);
        let Some((claim, value)) = publish else {
            return Completion::Ready(Ok(self.view(now, key)));
        };
        if self.session.is_quorum_lost(now) {
            return Completion::Ready(Err(self.unavailable_error().into()));
        }
        let caller = self.responses.new_caller();
        let operation = Operation::SetValue { claim, value };
        self.session
            .push(now, operation, OperationPurpose::PublishValue(key, caller));
        Completion::Pending(caller)
    }

    /// Binds a claim to an open stream.
    pub fn bind_stream(
        &mut self,
        now: Instant,
        id: &ClaimId,
        binding: Binding,
    ) -> Result<(), ClaimError> {
        let view = self.read_claim(now, id)?;
        let key = self.expect_claim(now, id)?;
        if view.is_durable {
            return Err(ClaimError::NotFound(id.clone()));
        }
        if self.claims.get(key).is_none_or(Claim::has_ended) {
            return Err(ClaimError::Ended(Box::new(view)));
        }
        self.claims.bind_stream(key, binding);
        Ok(())
    }

    /// See [`crate::service::Sidecar::extend_bound_lease`].
    pub fn extend_bound_lease(&mut self, now: Instant, id: &ClaimId) {
        if let Some(key) = self.find_claim(now, id) {
            self.claims.extend_bound_lease(now, key);
        }
    }

    /// A stream of a claim is gone. If the app has closed it, the claim ends.
    pub fn unbind_stream(
        &mut self,
        now: Instant,
        id: &ClaimId,
        binding: Binding,
        closed_by_app: bool,
    ) {
        let Some(key) = self.find_claim(now, id) else {
            return;
        };
        if !self.claims.unbind_stream(now, key, binding) || !closed_by_app {
            return;
        }
        if self.claims.get(key).is_some_and(Claim::is_held) {
            let how = EndOptions {
                state: ClaimState::Expired,
                reason: Some(ClaimReason::StreamClosed),
                cause: Some(EndCause::StreamClosed),
                id_used_up: true,
                release_at: None,
            };
            self.end_claim(now, key, how);
        } else {
            self.cancel_claim(now, key, ClaimReason::CallerGone);
        }
        self.process_local_locks(now);
    }

    /// A caller has left before its response with a grant was written. The claim ends, unless another response has the grant.
    pub fn release_undelivered_grant(&mut self, now: Instant, id: &ClaimId) {
        let Some(key) = self.find_claim(now, id) else {
            return;
        };
        self.claims.remove_granted_caller(key);
        let claim = self.claims.get(key);
        if claim.is_none_or(|claim| claim.is_known_to_app() || !claim.is_held()) {
            return;
        }
        let how = EndOptions {
            state: ClaimState::Cancelled,
            reason: Some(ClaimReason::CallerGone),
            cause: Some(EndCause::GrantTooLate),
            id_used_up: false,
            release_at: None,
        };
        self.end_claim(now, key, how);
        self.process_local_locks(now);
    }

    /// Live claims by their shown id, after the cursor.
    pub fn list_claims(&self, now: Instant, limit: usize, cursor: Option<&str>) -> Page<ClaimView> {
        let after = cursor.and_then(|cursor| ClaimId::parse(cursor).ok());
        let mut items = Vec::new();
        for (index, claim) in self.claims.iter_by_id(after).enumerate() {
            if !claim.has_ended() {
                items.push(ClaimView {
                    claim_id: claim.shown_id().clone(),
                    owner: claim.shown_owner(),
                    ..self.claim_view(now, claim)
                });
            }
            if items.len() >= limit || index + 1 >= LIST_SCAN_MAX {
                let next_cursor = Some(claim.shown_id().to_string());
                return Page { items, next_cursor };
            }
        }
        Page {
            items,
            next_cursor: None,
        }
    }

    /// An app gets this page of [`Self::list_claims`], and may rely on the grants in it.
    pub fn mark_listed(&mut self, page: &Page<ClaimView>) {
        for view in &page.items {
            if let Some(key) = self.claims.key_of(&view.claim_id) {
                self.claims.mark_shown(key);
            }
        }
    }

    fn expect_claim(&mut self, now: Instant, id: &ClaimId) -> Result<ClaimKey, ClaimError> {
        let key = self.find_claim(now, id);
        key.ok_or_else(|| ClaimError::NotFound(id.clone()))
    }

    fn view(&self, now: Instant, key: ClaimKey) -> ClaimView {
        let claim = self.claims.get(key).expect("the caller has found it");
        self.claim_view(now, claim)
    }
}

fn not_granted_error(view: ClaimView) -> ClaimError {
    match view.state {
        ClaimState::Jeopardy => ClaimError::Jeopardy(Box::new(view)),
        _ => ClaimError::Ended(Box::new(view)),
    }
}
