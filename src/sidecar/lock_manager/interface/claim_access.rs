//! Operations of apps on their claims: read, watch, renew, bind to a stream. Each method first does what is due for the
//! claim, so that no response shows a claim whose time is over.
//!
//! The lock manager answers for the claims of its session. For all other ids it asks the cluster, because every sidecar can use a
//! durable claim. A caller that gets `CallerResponse::ClaimChanged` repeats its call.

use std::sync::Arc;
use std::time::Duration;

use crate::claims::claim::{Claim, ClaimPhase};
use crate::claims::endings::Ending;
use crate::claims::view::{claim_view, claim_view_at_event};
use crate::durable::calls::{Access, LONG_POLL};
use crate::ids::{CallerId, ClaimKey};
use crate::lock_manager::responses::{Completion, EventsResult, ViewResult};
use crate::lock_manager::state::LockManager;
use crate::service::{Binding, ClaimError, ClaimEventKind, ClaimView, Page};
use sidelock_platform::clock::Instant;
use sidelock_table::id::ClaimId;

/// A page of claims ends after this many, even if it has fewer items than requested.
const LIST_SCAN_MAX: usize = 10_000;

impl LockManager {
    /// Reads a claim. Unless `wait` is zero, the result waits for a revision greater than `after`; the caller ends that wait.
    pub fn poll_claim(
        &mut self,
        now: Instant,
        id: &ClaimId,
        after: Option<u64>,
        wait: Duration,
    ) -> Completion<ViewResult> {
        let awaited = after.filter(|_| !wait.is_zero());
        if !self.is_in_session(now, id) {
            let access = Access::Read { after: awaited };
            return self.step(now).read_at_cluster(id, wait, access);
        }
        let view = self.read_claim(now, id);
        let is_old = matches!(&view, Ok(view) if Some(view.revision) <= awaited);
        let watcher = is_old.then(|| self.watch_claim(id)).flatten();
        watcher.map_or(Completion::Ready(view), Completion::Pending)
    }

    /// See [`crate::service::Sidecar::claim_events`].
    pub fn poll_events(
        &mut self,
        now: Instant,
        id: &ClaimId,
        after: Option<u64>,
    ) -> Completion<EventsResult> {
        if !self.is_in_session(now, id) {
            let access = Access::Events { after };
            return self.step(now).read_at_cluster(id, LONG_POLL, access);
        }
        let events = self.claim_events(now, id, after);
        let is_old = events.as_ref().is_ok_and(Vec::is_empty);
        let watcher = is_old.then(|| self.watch_claim(id)).flatten();
        watcher.map_or(Completion::Ready(events), Completion::Pending)
    }

    /// The present state of a claim. Reading keeps a claim with `queue` alive.
    pub fn read_claim(&mut self, now: Instant, id: &ClaimId) -> ViewResult {
        let key = self.expect_claim(now, id)?;
        self.claims.attend(now, key);
        self.claims.mark_shown(key);
        Ok(self.view(now, key))
    }

    /// A caller that gets a response when the claim changes. `None` if there is no such claim, or if it has ended.
    pub fn watch_claim(&mut self, id: &ClaimId) -> Option<CallerId> {
        let caller = self.responses.new_caller();
        self.claims.watch(id, caller).then_some(caller)
    }

    /// The events after `after`, which can be none yet. If `after` is `None`, or so old
    /// that events are missing, there is one event with the present state.
    pub fn claim_events(&mut self, now: Instant, id: &ClaimId, after: Option<u64>) -> EventsResult {
        let view = self.read_claim(now, id)?;
        let known = self.claims.with_id(id).zip(after);
        let Some(events) = known.and_then(|(claim, after)| claim.events.events_after(after)) else {
            return Ok(vec![view.into_event(ClaimEventKind::State)]);
        };
        let events: Vec<(u64, ClaimEventKind)> = events.collect();
        let with_view = |(index, &(revision, kind)): (usize, &(u64, ClaimEventKind))| {
            let later = events[index + 1..].iter().map(|(_, kind)| *kind);
            claim_view_at_event(&view, (revision, kind), later).into_event(kind)
        };
        Ok(events.iter().enumerate().map(with_view).collect())
    }

    /// See [`crate::service::Sidecar::renew`].
    pub fn renew_by_id(
        &mut self,
        now: Instant,
        id: &ClaimId,
        ttl: Option<Duration>,
        value: Option<Arc<str>>,
    ) -> Completion<ViewResult> {
        if !self.is_in_session(now, id) {
            return self.step(now).renew_at_cluster(id, ttl, value);
        }
        let key = self.claims.key_of(id).expect("it was just found");
        let renewed = self.step(now).renew_in_session(key, ttl, value);
        match renewed.transpose() {
            Some(publishing) => publishing.into(),
            None => Completion::Ready(Ok(self.view(now, key))),
        }
    }

    /// Binds a claim to an open stream.
    pub fn bind_stream(
        &mut self,
        now: Instant,
        id: &ClaimId,
        binding: Binding,
    ) -> Result<(), ClaimError> {
        let view = self.read_claim(now, id)?;
        if view.is_durable {
            return Err(ClaimError::NotFound(id.clone()));
        }
        if view.state.has_ended() {
            return Err(ClaimError::Ended(Box::new(view)));
        }
        let key = self.expect_claim(now, id)?;
        self.claims.bind_stream(key, binding);
        Ok(())
    }

    /// See [`crate::service::Sidecar::extend_bound_lease`].
    pub fn extend_bound_lease(&mut self, now: Instant, id: &ClaimId) {
        if let Some(key) = self.find_claim(now, id) {
            self.claims.extend_bound_lease(now, key);
        }
    }

    /// See [`crate::service::Sidecar::report_loss`].
    pub fn report_loss(&mut self, now: Instant, id: &ClaimId) {
        if let Some(key) = self.find_claim(now, id) {
            self.claims.mark_lost_for_app(key);
            self.telemetry.record_use(&self.view(now, key));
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
        if let Some(key) = self.find_claim(now, id)
            && self.claims.unbind_stream(now, key, binding)
            && closed_by_app
        {
            self.step(now).end_claim(key, Ending::StreamClosed);
        }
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
                    ..claim_view(now, claim, &self.session, &self.promises)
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

    /// Whether this sidecar remembers a claim with this id, or has renewed one.
    pub fn has_claim(&mut self, now: Instant, id: &ClaimId) -> bool {
        self.find_claim(now, id).is_some() || self.promises.last(id).is_some()
    }

    /// Whether a recent request with this id has failed and left no claim.
    pub fn has_refused(&self, id: &ClaimId) -> bool {
        self.claims.has_failed_attempt(id)
    }

    /// Whether an id certainly refers to a claim of this cluster. After a DELETE of an unknown id, or a durable claim that was
    /// never granted, another sidecar may have used the id elsewhere.
    pub fn owns_id(&mut self, now: Instant, id: &ClaimId) -> bool {
        let key = self.find_claim(now, id);
        let Some(claim) = key.and_then(|key| self.claims.get(key)) else {
            return self.promises.last(id).is_some();
        };
        let is_free = matches!(&claim.phase, ClaimPhase::Ended(outcome) if !outcome.id_used_up);
        !(claim.is_placeholder() || claim.is_durable() && is_free)
    }

    pub(crate) fn is_in_session(&mut self, now: Instant, id: &ClaimId) -> bool {
        let is_own = |claim: &Claim| !claim.is_durable() && !claim.is_placeholder();
        let key = self.find_claim(now, id);
        key.is_some_and(|key| self.claims.is(key, is_own))
    }

    pub(super) fn expect_claim(
        &mut self,
        now: Instant,
        id: &ClaimId,
    ) -> Result<ClaimKey, ClaimError> {
        let key = self.find_claim(now, id);
        key.ok_or_else(|| ClaimError::NotFound(id.clone()))
    }

    pub(super) fn view(&self, now: Instant, key: ClaimKey) -> ClaimView {
        let claim = self.claims.get(key).expect("the caller has found it");
        claim_view(now, claim, &self.session, &self.promises)
    }
}
