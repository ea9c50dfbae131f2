//! Outgoing messages of each sidecar's stream, and the current stream of each session.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, MutexGuard};
use prost::Message;
use tokio::sync::Notify;

use super::sidecar_version::SidecarVersion;
use crate::reports::observed_waits::DueReport;
use sidelock_leader::requests::sessions::expects_reply;
use sidelock_table::effect::Effect;
use sidelock_table::id::{Seq, SessionId, SessionKey};
use sidelock_table::views::session_listing::ListedSession;
use sidelock_wire::{FRAME_FULL_BYTES, FrameBudget, convert, v1};

/// Unread messages after which a stream is closed: some seconds of full load. A sidecar that reads at all never gets there.
const UNREAD_MAX: usize = 262_144;
/// Messages in one frame, so that the reply to a renewal never waits behind megabytes.
const FRAME_ITEMS_MAX: usize = 4_096;
/// Unread reports about waits, of at most 3 KiB each. Further ones are dropped.
const WAIT_REPORTS_MAX: usize = 1_024;
/// Streams that one change of the policies wakes at a time.
const STREAMS_PER_TURN: usize = 16;

/// Why a stream ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StreamEnd {
    /// A newer stream attached to the same session.
    Superseded,
    /// The sidecar does not read.
    Unread,
    /// The sidecar closed the stream. Its operations are still carried out.
    Gone,
}

/// The outgoing messages of one stream.
#[derive(Debug, Default)]
pub struct StreamOutbox {
    pending: Mutex<PendingItems>,
    wake: Notify,
    is_cut_off: AtomicBool,
    sidecar_version: SidecarVersion,
}

#[derive(Debug, Default)]
struct PendingItems {
    end: Option<StreamEnd>,
    /// The session of the last attach.
    session: Option<SessionId>,
    /// The part of an attach reply that is not sent yet.
    attached: Option<ListedSession>,
    /// The sidecar may lack changes of the [`super::policy_feed::PolicyFeed`].
    is_feed_due: bool,
    renewals: VecDeque<v1::RenewalReply>,
    wait_reports: VecDeque<v1::WaitReport>,
    replies: VecDeque<v1::OperationReply>,
    events: VecDeque<v1::Event>,
    query_replies: VecDeque<v1::QueryReply>,
}

impl PendingItems {
    fn count(&self) -> usize {
        self.renewals.len()
            + self.wait_reports.len()
            + self.replies.len()
            + self.events.len()
            + self.query_replies.len()
    }

    /// Takes as many claims as fit into one frame.
    fn take_attach_part(&mut self) -> Option<v1::Attached> {
        let mut listed = self.attached.take()?;
        let (mut part, mut bytes) = (v1::Attached::from(&listed.header), 0);
        while bytes < FRAME_FULL_BYTES
            && part.claims.len() < FRAME_ITEMS_MAX
            && let Some((_, claim)) = listed.claims.pop_first()
        {
            let claim = v1::AttachedClaim::from(&claim);
            bytes += claim.encoded_len();
            part.claims.push(claim);
        }
        part.more = !listed.claims.is_empty();
        self.attached = part.more.then_some(listed);
        Some(part)
    }
}

impl StreamOutbox {
    pub fn new(sidecar_version: SidecarVersion) -> Self {
        Self {
            sidecar_version,
            ..Self::default()
        }
    }

    /// Whether commands of this stream may still be proposed.
    pub fn is_current(&self) -> bool {
        !self.is_cut_off.load(Ordering::Acquire)
    }

    pub fn push_renewal(&self, reply: v1::RenewalReply) {
        self.push(|pending| pending.renewals.push_back(reply));
    }

    /// For a proposed operation of this session.
    pub fn push_reply(&self, session: SessionId, reply: v1::OperationReply) {
        self.push(|pending| {
            if expects_reply(pending.session, session) {
                pending.replies.push_back(reply);
            }
        });
    }

    /// For an operation that is not proposed.
    pub fn push_refusal(&self, reply: v1::OperationReply) {
        self.push(|pending| pending.replies.push_back(reply));
    }

    pub fn set_feed_due(&self) {
        self.push(|pending| pending.is_feed_due = true);
    }

    pub fn is_feed_due(&self) -> bool {
        self.lock().is_feed_due
    }

    /// Whether the changes of the feed may follow the frames so far; they are then no longer due. The end of a closure must not
    /// overtake the event that asks a holder to leave.
    pub fn take_feed_turn(&self) -> bool {
        let mut pending = self.lock();
        pending.attached.is_none()
            && pending.events.is_empty()
            && std::mem::take(&mut pending.is_feed_due)
    }

    fn push_wait_report(&self, due: &DueReport) {
        let mut pending = self.lock();
        if pending.end.is_none() && pending.wait_reports.len() < WAIT_REPORTS_MAX {
            pending.wait_reports.push_back((&due.report).into());
        }
        drop(pending);
        if due.needs_frame {
            self.wake.notify_one();
        }
    }

    fn push_event(&self, event: v1::Event) {
        self.push(|pending| pending.events.push_back(event));
    }

    pub fn push_query_reply(&self, reply: v1::QueryReply) {
        self.push(|pending| pending.query_replies.push_back(reply));
    }

    /// Queues the list of the session's claims, which is sent before everything else. It replaces older events and replies:
    /// they can be those of an earlier session, and the sidecar sends all unanswered operations again.
    fn attach(&self, listed: ListedSession) {
        self.push(|pending| {
            pending.events.clear();
            pending.replies.clear();
            pending.session = Some(listed.header.session);
            pending.attached = Some(listed);
            pending.is_feed_due = true;
        });
    }

    /// Ends the stream and drops its unsent messages.
    pub fn end(&self, reason: StreamEnd) {
        match reason {
            StreamEnd::Superseded | StreamEnd::Unread => {
                self.is_cut_off.store(true, Ordering::Release)
            }
            StreamEnd::Gone => {}
        }
        let mut pending = self.lock();
        if pending.end.is_none() {
            *pending = PendingItems {
                end: Some(reason),
                ..PendingItems::default()
            };
        }
        drop(pending);
        self.wake.notify_one();
    }

    /// Waits until there is a message to send, or the stream has ended. Only the stream's owner may call this.
    pub async fn ready(&self) {
        loop {
            {
                let pending = self.lock();
                let is_filled = pending.attached.is_some() || pending.is_feed_due;
                if pending.end.is_some() || is_filled || pending.count() > 0 {
                    return;
                }
            }
            self.wake.notified().await;
        }
    }

    /// The next part of the attach reply, if one is being sent.
    pub fn take_attach_part(&self) -> Option<v1::Attached> {
        self.lock().take_attach_part()
    }

    /// Moves pending messages into a frame until it is full, renewals first. While an attach reply is being sent, its
    /// frames contain nothing else.
    ///
    /// # Errors
    /// If the stream has ended.
    pub fn fill_frame(&self, frame: &mut v1::CoreFrame) -> Result<(), StreamEnd> {
        let mut pending = self.lock();
        if let Some(reason) = pending.end {
            return Err(reason);
        }
        let mut budget = FrameBudget {
            items: FRAME_ITEMS_MAX,
            bytes: FRAME_FULL_BYTES,
        };
        frame.attached = pending.take_attach_part();
        if frame.attached.is_some() {
            return Ok(());
        }
        frame.renewals = take_fitting(&mut pending.renewals, &mut budget);
        frame.wait_reports = take_fitting(&mut pending.wait_reports, &mut budget);
        frame.replies = take_fitting(&mut pending.replies, &mut budget);
        frame.events = take_fitting(&mut pending.events, &mut budget);
        frame.queries = take_fitting(&mut pending.query_replies, &mut budget);
        Ok(())
    }

    fn push(&self, add: impl FnOnce(&mut PendingItems)) {
        let mut pending = self.lock();
        if pending.end.is_some() {
            return;
        }
        add(&mut pending);
        let unread = pending.count() > UNREAD_MAX;
        drop(pending);
        if unread {
            self.end(StreamEnd::Unread);
        }
        self.wake.notify_one();
    }

    /// Held only for a few lines, never across an await.
    fn lock(&self) -> MutexGuard<'_, PendingItems> {
        self.pending.lock()
    }
}

/// Takes the first items that fit into the budget.
fn take_fitting<T: Message>(list: &mut VecDeque<T>, budget: &mut FrameBudget) -> Vec<T> {
    let fits = budget.take_fitting(list.iter());
    list.drain(..fits).collect()
}

/// The current stream of each session.
#[derive(Debug, Default)]
pub struct SessionStreams(Mutex<CurrentStreams>);

#[derive(Debug, Default)]
struct CurrentStreams {
    by_key: BTreeMap<SessionKey, Arc<StreamOutbox>>,
    by_session: BTreeMap<SessionId, Arc<StreamOutbox>>,
    /// The stream that is listing a session's claims, and the claims that have changed since its last step.
    listings: BTreeMap<SessionId, (Arc<StreamOutbox>, BTreeSet<Seq>)>,
}

impl CurrentStreams {
    fn is_newest(&self, key: SessionKey, outbox: &Arc<StreamOutbox>) -> bool {
        let newest = self.by_key.get(&key);
        newest.is_some_and(|newest| Arc::ptr_eq(newest, outbox))
    }
}

impl SessionStreams {
    /// Makes this the newest stream for a session key. An older stream ends at once, and none of its commands is proposed
    /// any more.
    pub fn take_over(&self, key: SessionKey, outbox: &Arc<StreamOutbox>) {
        let older = self.lock().by_key.insert(key, Arc::clone(outbox));
        if let Some(older) = older.filter(|older| !Arc::ptr_eq(older, outbox)) {
            older.end(StreamEnd::Superseded);
        }
    }

    /// Returns the session's claims that effects have named since the previous call, and collects them until
    /// [`Self::end_listing`]. Call it under the table's lock. `None` unless this is the newest stream for the session.
    pub fn take_changed_claims(
        &self,
        key: SessionKey,
        session: SessionId,
        outbox: &Arc<StreamOutbox>,
    ) -> Option<BTreeSet<Seq>> {
        let mut current = self.lock();
        if !current.is_newest(key, outbox) {
            return None;
        }
        let listing = (Arc::clone(outbox), BTreeSet::new());
        let before = current.listings.insert(session, listing);
        Some(before.map(|(_, changed)| changed).unwrap_or_default())
    }

    pub fn end_listing(&self, session: SessionId, outbox: &Arc<StreamOutbox>) {
        let mut current = self.lock();
        let listing = current.listings.get(&session);
        if listing.is_some_and(|(stream, _)| Arc::ptr_eq(stream, outbox)) {
            current.listings.remove(&session);
        }
    }

    /// Sends the events of this session to this stream from now on. Call it under the table's lock with the current state
    /// of the session, so that no event is lost or sent twice. Returns false if there is a newer stream for the session.
    pub fn attach(
        &self,
        key: SessionKey,
        outbox: &Arc<StreamOutbox>,
        listed: ListedSession,
    ) -> bool {
        let mut current = self.lock();
        if !current.is_newest(key, outbox) {
            return false;
        }
        let session = listed.header.session;
        current.by_session.insert(session, Arc::clone(outbox));
        outbox.attach(listed);
        true
    }

    /// Stops sending events to this stream: it has ended, or this node does not lead any more.
    pub fn detach(&self, key: SessionKey, session: Option<SessionId>, outbox: &Arc<StreamOutbox>) {
        let mut current = self.lock();
        let is_same =
            |other: Option<&Arc<StreamOutbox>>| other.is_some_and(|o| Arc::ptr_eq(o, outbox));
        if is_same(current.by_key.get(&key)) {
            current.by_key.remove(&key);
        }
        if let Some(session) = session.filter(|session| is_same(current.by_session.get(session))) {
            current.by_session.remove(&session);
        }
    }

    /// `None` unless the session has a stream at this node.
    pub fn sidecar_version(&self, session: SessionId) -> Option<SidecarVersion> {
        Some(self.lock().by_session.get(&session)?.sidecar_version)
    }

    /// One item for each session that has a stream at this node.
    pub fn sidecar_versions(&self) -> Vec<SidecarVersion> {
        let current = self.lock();
        let streams = current.by_session.values();
        streams.map(|it| it.sidecar_version).collect()
    }

    /// Sends an effect as an event to the stream of its session, if there is one.
    pub fn send_event(&self, effect: &Effect) {
        let current = self.lock();
        if let Some((session, event)) = convert::encode_event(effect)
            && let Some(outbox) = current.by_session.get(&session)
        {
            outbox.push_event(event);
        }
    }

    /// Makes all attached streams read the feed. Other tasks run in between, so that no renewal waits for all these streams.
    pub async fn announce_feed(&self) {
        let mut after = Bound::Unbounded;
        loop {
            let next = {
                let current = self.lock();
                let streams = current.by_session.range((after, Bound::Unbounded));
                let streams = streams.take(STREAMS_PER_TURN);
                streams.fold(None, |_, (session, outbox)| {
                    outbox.set_feed_due();
                    Some(*session)
                })
            };
            let Some(last) = next else { return };
            after = Bound::Excluded(last);
            tokio::task::yield_now().await;
        }
    }

    /// Sends the reports, and then each effect as an event, to the streams of their sessions. Called under the table's lock.
    pub fn send_events(&self, reports: &[DueReport], effects: &[Effect]) {
        let mut current = self.lock();
        for report in reports {
            if let Some(outbox) = current.by_session.get(&report.session) {
                outbox.push_wait_report(report);
            }
        }
        for effect in effects {
            let Some((session, event)) = convert::encode_event(effect) else {
                continue;
            };
            if let Some(outbox) = current.by_session.get(&session) {
                outbox.push_event(event);
            }
            if let Some((_, changed)) = current.listings.get_mut(&session) {
                changed.extend(effect.claim().map(|claim| claim.seq));
            }
            if let Effect::SessionEnded { session, .. } = effect {
                current.by_session.remove(session);
            }
        }
    }

    /// Held only for a few lines, never across an await. Locked after the table, never before it.
    fn lock(&self) -> MutexGuard<'_, CurrentStreams> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sidelock_table::id::{ClaimRef, Generation, RenewalNumber, Revision};
    use sidelock_table::views::session_snapshot::SessionSnapshot;

    const KEY: SessionKey = SessionKey(1);
    const SESSION: SessionId = SessionId(2);

    fn empty_session() -> ListedSession {
        let header = SessionSnapshot {
            session: SESSION,
            generation: Generation(1),
            ttl_ms: 10_000,
            last_seq: Seq(0),
            last_renewal: RenewalNumber(0),
            revision: Revision(1),
            claims: Vec::new(),
        };
        let claims = BTreeMap::new();
        ListedSession { header, claims }
    }

    #[test]
    fn only_the_newest_stream_gets_the_changed_claims() {
        let streams = SessionStreams::default();
        let [older, newer] = [(); 2].map(|()| Arc::new(StreamOutbox::default()));
        let take = |outbox| streams.take_changed_claims(KEY, SESSION, outbox);
        streams.take_over(KEY, &older);
        assert_eq!(take(&older), Some(BTreeSet::new()));
        streams.take_over(KEY, &newer);
        assert_eq!(take(&newer), Some(BTreeSet::new()));
        let (session, seq, revision) = (SESSION, Seq(7), Revision(3));
        let claim = ClaimRef { session, seq };
        streams.send_events(&[], &[Effect::BreakRequested { claim, revision }]);
        assert_eq!(take(&older), None);
        streams.end_listing(SESSION, &older);
        assert_eq!(take(&newer), Some(BTreeSet::from([seq])));
        streams.end_listing(SESSION, &newer);
        assert!(streams.lock().listings.is_empty());
    }

    #[test]
    fn a_new_session_gets_no_replies_of_the_one_before() {
        let (streams, outbox) = (SessionStreams::default(), Arc::new(StreamOutbox::default()));
        let reply = |seq| convert::operation_not_leader(Seq(seq));
        outbox.push_reply(SessionId(1), reply(51));
        streams.take_over(KEY, &outbox);
        assert!(streams.attach(KEY, &outbox, empty_session()));
        outbox.push_reply(SessionId(1), reply(52));
        outbox.push_reply(SESSION, reply(1));
        outbox.push_renewal(v1::RenewalReply::default());
        let frames = [(); 2].map(|()| {
            let mut frame = v1::CoreFrame::default();
            outbox.fill_frame(&mut frame).expect("the stream is open");
            frame
        });
        assert!(frames[0].attached.is_some());
        assert_eq!(frames[1].renewals.len(), 1);
        assert_eq!(frames[1].replies, [reply(1)]);
    }
}
