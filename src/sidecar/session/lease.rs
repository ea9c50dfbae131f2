//! The lease of the sidecar's session with the cluster. Only the acknowledgement of a renewal moves the safe deadline,
//! and it counts from when that renewal was sent (rule L1 in docs/internals/protocol.md). A session that is not used
//! rests: it has neither renewals nor a safe deadline (rule L10).

use std::collections::BTreeMap;
use std::time::Duration;

use super::safe_deadline::{ClockMargin, safe_deadline, time_left};
use crate::ids::StreamRef;
use crate::recovery::record::SavedSession;
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::clock::Instant;
use sidelock_table::command::{OpenSession, Renewal};
use sidelock_table::duration::millis_u32;
use sidelock_table::id::{Generation, RenewalNumber, SessionId, SessionKey};
use sidelock_table::views::session_snapshot::SessionSnapshot;

/// With more unanswered renewals than this, the acknowledgement of the oldest one does not count any more.
const UNANSWERED_RENEWALS_MAX: usize = 64;
/// Pause before the next renewal or attach, if the cluster could not handle the last one.
pub const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Settings of a session.
#[derive(Debug, Clone)]
pub struct SessionConfig {
    /// TTL of the session.
    pub ttl: Duration,
    /// Name of the sidecar, for people.
    pub identity: std::sync::Arc<str>,
    pub name_prefix: std::sync::Arc<str>,
    /// How much clocks may differ.
    pub clock_margin: ClockMargin,
    /// Time between two renewals: a third of the TTL, or less to notice a lost quorum in time.
    pub renew_interval: Duration,
}

/// The lease. There is no session until [`Self::handle_attached`].
#[derive(Debug)]
pub struct SessionLease {
    config: SessionConfig,
    key: SessionKey,
    id: Option<SessionId>,
    generation: Generation,
    safe_deadline: Option<Instant>,
    /// Whether a session was ever open.
    was_opened: bool,
    /// Whether the lock manager knows that the deadline has passed.
    jeopardy_reported: bool,
    last_renewal: RenewalNumber,
    /// The latest renewal that was answered. All recalls before that answer have arrived.
    last_answered_renewal: RenewalNumber,
    /// When each renewal was sent that can still be acknowledged.
    unanswered_renewals: BTreeMap<RenewalNumber, Instant>,
    /// When the last renewal was sent.
    renewed_at: Instant,
    renew_at: Option<Instant>,
    binding: StreamBinding,
    used_at: Instant,
    /// The cluster keeps the session without renewals.
    is_resting: bool,
}

/// The stream that the session uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StreamBinding {
    /// None. The next request is not sent before this time.
    None { not_before: Option<Instant> },
    /// The session was requested on this stream.
    Opening(StreamRef),
    /// The leader uses this stream for the session.
    Attached(StreamRef),
}

/// The result of an attach.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AttachOutcome {
    /// A new session; there was none before.
    Opened,
    /// The same session as before.
    Resumed,
    /// The old session is lost. This is a new one under the same key.
    Replaced,
}

impl SessionLease {
    /// No session.
    pub fn new(config: SessionConfig, key: SessionKey, now: Instant) -> Self {
        Self {
            config,
            key,
            id: None,
            generation: Generation(1),
            safe_deadline: None,
            was_opened: false,
            jeopardy_reported: false,
            last_renewal: RenewalNumber(0),
            last_answered_renewal: RenewalNumber(0),
            unanswered_renewals: BTreeMap::new(),
            renewed_at: now,
            renew_at: None,
            binding: StreamBinding::None { not_before: None },
            used_at: now,
            is_resting: false,
        }
    }

    /// The session of an earlier process. Its deadline has passed until the cluster confirms it.
    pub fn resume(config: SessionConfig, saved: SavedSession, now: Instant) -> Self {
        Self {
            id: saved.id,
            generation: next_generation(saved.generation),
            was_opened: true,
            safe_deadline: Some(now),
            jeopardy_reported: true,
            ..Self::new(config, saved.key, now)
        }
    }

    /// The settings.
    pub fn config(&self) -> &SessionConfig {
        &self.config
    }

    /// The data with which a later process takes the session over.
    pub fn saved(&self) -> SavedSession {
        SavedSession {
            key: self.key,
            generation: self.generation,
            id: self.id,
        }
    }

    /// The id of the session.
    pub fn id(&self) -> Option<SessionId> {
        self.id
    }

    pub fn key(&self) -> SessionKey {
        self.key
    }

    /// Name of the sidecar, for people.
    pub fn identity(&self) -> &std::sync::Arc<str> {
        &self.config.identity
    }

    /// The generation, as the last attach returned it.
    pub fn generation(&self) -> Generation {
        self.generation
    }

    /// The safe deadline, if it has not passed. Only then may the sidecar grant or promise anything.
    pub fn safe_deadline(&self, now: Instant) -> Option<Instant> {
        self.safe_deadline
            .filter(|until| time_left(*until, now).is_some())
    }

    /// Whether the deadline has passed and the session is neither confirmed nor lost.
    pub fn is_in_jeopardy(&self, now: Instant) -> bool {
        self.safe_deadline.is_some() && self.safe_deadline(now).is_none()
    }

    /// Whether a session was ever open.
    pub fn was_opened(&self) -> bool {
        self.was_opened
    }

    /// Whether a session was lost and the next one is not open yet.
    pub fn is_reopening(&self) -> bool {
        self.id.is_none() && self.was_opened
    }

    /// Whether the session uses this stream.
    pub fn is_attached_to(&self, stream: StreamRef) -> bool {
        self.binding == StreamBinding::Attached(stream)
    }

    /// Whether the session was requested on this stream and there is no reply yet.
    pub fn is_opening_on(&self, stream: StreamRef) -> bool {
        self.binding == StreamBinding::Opening(stream)
    }

    /// Whether the session uses any stream.
    pub fn is_attached(&self) -> bool {
        matches!(self.binding, StreamBinding::Attached(_))
    }

    /// Whether a renewal is not acknowledged yet.
    pub fn has_unanswered_renewals(&self) -> bool {
        !self.unanswered_renewals.is_empty()
    }

    /// Whether the session must be requested on this stream now.
    pub fn should_open(&self, stream: StreamRef, now: Instant) -> bool {
        match self.binding {
            StreamBinding::None { not_before } => not_before.is_none_or(|at| at <= now),
            StreamBinding::Opening(on) | StreamBinding::Attached(on) => on != stream,
        }
    }

    /// Requests the session on this stream. A reply on another stream does not count any more.
    pub fn start_opening(&mut self, stream: StreamRef) -> OpenSession {
        self.await_attached(stream);
        self.open_request()
    }

    /// The session was requested on this stream.
    pub fn await_attached(&mut self, stream: StreamRef) {
        self.binding = StreamBinding::Opening(stream);
    }

    /// The request for the session.
    pub fn open_request(&self) -> OpenSession {
        OpenSession {
            key: self.key,
            ttl_ms: millis_u32(self.config.ttl),
            identity: self.config.identity.clone(),
            generation: self.generation,
            principal: None,
            name_prefix: self.config.name_prefix.clone(),
        }
    }

    /// The leader has attached the stream. `None` if that was not requested on this stream. The deadline does not move,
    /// because the cluster starts no timer when it finds an open session.
    ///
    /// If the session was requested twice, the leader attaches the stream twice. The second time counts, too: the leader has
    /// dropped the replies and events that it had not sent yet.
    pub fn handle_attached(
        &mut self,
        now: Instant,
        stream: StreamRef,
        snapshot: &SessionSnapshot,
    ) -> Option<AttachOutcome> {
        let (id, last) = (snapshot.session, snapshot.last_renewal);
        if !self.is_opening_on(stream) && !self.is_attached_to(stream) {
            return None;
        }
        self.binding = StreamBinding::Attached(stream);
        let before = self.id.replace(id);
        self.was_opened = true;
        self.generation = snapshot.generation;
        let outcome = match before {
            None => AttachOutcome::Opened,
            Some(before) if before == id => AttachOutcome::Resumed,
            Some(_) => AttachOutcome::Replaced,
        };
        if outcome == AttachOutcome::Replaced {
            self.clear_deadlines();
        }
        self.last_renewal = self.last_renewal.max(last);
        // The reply lists all recalls.
        self.last_answered_renewal = last;
        // Renewals on earlier streams do not count any more.
        self.unanswered_renewals.clear();
        self.renew_at = Some(now);
        Some(outcome)
    }

    /// Stops using the stream. The session is requested again, not before `not_before`.
    pub fn detach(&mut self, not_before: Option<Instant>) {
        self.binding = StreamBinding::None { not_before };
        self.renew_at = None;
        self.unanswered_renewals.clear();
    }

    /// Whether a renewal should be in the next frame.
    pub fn should_renew(&self, now: Instant) -> bool {
        self.is_attached() && self.renew_at.is_some_and(|at| at <= now)
    }

    /// A renewal that is sent now. `now` must be read right before the renewal is handed to the stream.
    pub fn start_renewal(&mut self, now: Instant) -> Option<Renewal> {
        let session = self.id?;
        self.last_renewal = RenewalNumber(self.last_renewal.0.saturating_add(1));
        self.unanswered_renewals.insert(self.last_renewal, now);
        if self.unanswered_renewals.len() > UNANSWERED_RENEWALS_MAX {
            self.unanswered_renewals.pop_first();
        }
        self.renewed_at = now;
        self.renew_at = Some(now + self.config.renew_interval);
        Some(Renewal {
            session,
            generation: self.generation,
            number: self.last_renewal,
            acked: self.last_answered_renewal,
            requests_rest: self.is_unused(now),
        })
    }

    /// The cluster has acknowledged this renewal and stated the TTL. True if the session is safe again after
    /// [`Self::newly_in_jeopardy`] had reported that it was not.
    pub fn handle_renewed(&mut self, now: Instant, number: RenewalNumber, ttl: Duration) -> bool {
        let Some(sent) = self.unanswered_renewals.remove(&number) else {
            return false;
        };
        self.is_resting = false;
        self.last_answered_renewal = self.last_answered_renewal.max(number);
        // An earlier renewal that is not answered yet can only give an earlier deadline.
        self.unanswered_renewals.retain(|open, _| *open > number);
        let newest = self.unanswered_renewals.values().next_back().copied();
        let from = deadline_start(sent, newest, now);
        let until = safe_deadline(from, ttl, self.config.clock_margin);
        self.safe_deadline = Some(self.safe_deadline.map_or(until, |before| before.max(until)));
        if self.safe_deadline(now).is_some() && self.jeopardy_reported {
            self.jeopardy_reported = false;
            return true;
        }
        false
    }

    /// The cluster has agreed to a rest. Stops the renewals, unless the session was used since the request.
    pub fn start_rest(&mut self, now: Instant) {
        if self.is_unused(now) {
            self.is_resting = true;
            self.safe_deadline = None;
            self.renew_at = None;
        }
    }

    pub fn is_resting(&self) -> bool {
        self.is_resting
    }

    /// The sidecar needs the session. After a rest, the next frame has a renewal, and its acknowledgement brings the safe deadline.
    pub fn record_use(&mut self, now: Instant) {
        self.used_at = now;
        if std::mem::take(&mut self.is_resting) {
            self.renew_by(now);
        }
    }

    /// A shorter time would save little: to end a rest and to start the next one takes two renewals.
    fn is_unused(&self, now: Instant) -> bool {
        now.since(self.used_at) >= self.config.ttl
    }

    /// Sends the next renewal at this time at the latest.
    pub fn renew_by(&mut self, at: Instant) {
        if self.is_attached() {
            self.renew_at = earliest(self.renew_at, Some(at));
        }
    }

    /// Sends the next renewal at most this long after the last one.
    pub fn renew_within(&mut self, interval: Duration) {
        self.renew_by(self.renewed_at + interval);
    }

    /// Sends no regular renewal before this time.
    pub fn postpone_renewal(&mut self, until: Instant) {
        self.renew_at = self.renew_at.map(|at| at.max(until));
    }

    /// True once after the deadline has passed.
    pub fn newly_in_jeopardy(&mut self, now: Instant) -> bool {
        let falls = !self.jeopardy_reported && self.is_in_jeopardy(now);
        self.jeopardy_reported |= falls;
        falls
    }

    /// The session is lost. The next one opens under this key.
    pub fn restart(&mut self, key: SessionKey) {
        self.key = key;
        self.generation = Generation(1);
        self.id = None;
        self.clear_deadlines();
        self.detach(None);
    }

    /// When the next renewal or attach is due, or the deadline passes. An action that is due already waits for the stream, not
    /// for the clock.
    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let jeopardy = self.safe_deadline.filter(|_| !self.jeopardy_reported);
        let retry = match self.binding {
            StreamBinding::None { not_before } => not_before,
            StreamBinding::Opening(_) | StreamBinding::Attached(_) => None,
        };
        let ahead = |at: &Instant| *at > now;
        earliest(
            earliest(self.renew_at.filter(ahead), jeopardy),
            retry.filter(ahead),
        )
    }

    fn clear_deadlines(&mut self) {
        self.safe_deadline = None;
        self.jeopardy_reported = false;
        self.last_renewal = RenewalNumber(0);
        self.last_answered_renewal = RenewalNumber(0);
        self.unanswered_renewals.clear();
    }
}

/// The deadline counts from when the acknowledged renewal was sent. The other arguments are for mutants.
fn deadline_start(sent: Instant, newest: Option<Instant>, now: Instant) -> Instant {
    match newest {
        _ if mutants::is_active(Mutant::DeadlineFromReceive) => now,
        Some(newest) if mutants::is_active(Mutant::AnyAckMovesDeadline) => newest,
        Some(_) | None => sent,
    }
}

/// Each process has a greater generation than the one before it, which shuts out its predecessor.
fn next_generation(before: Generation) -> Generation {
    if mutants::is_active(Mutant::SameGeneration) {
        return before;
    }
    Generation(before.0.saturating_add(1))
}

/// The earlier of two times.
pub fn earliest(a: Option<Instant>, b: Option<Instant>) -> Option<Instant> {
    a.into_iter().chain(b).min()
}
