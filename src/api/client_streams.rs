//! The streams of clients. Each binds many claims to one connection, and reports their outcomes and their ends.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use axum::response::sse::Event;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use crate::pending_outcomes::PendingOutcomes;
use crate::responses::claim_events::ClaimBinding;
use crate::responses::claims::{ClaimBody, has_ended};
use crate::stream_connection::StreamConnection;
use sidelock_config::limits;
use sidelock_http::event_stream::json_event;
use sidelock_platform::memory_budget::{MemoryUse, Priority, Reservation};
use sidelock_sidecar::service::{
    Binding, ClaimError, ClaimView, ClientNumber, Sidecar, Unavailable,
};
use sidelock_table::id::ClaimId;
use sidelock_views::problem::{Problem, ProblemCode};

/// A claim is watched only after this time, which delays the report of a very early loss by as much. Short holds then cost the
/// lock manager no watcher.
const WATCH_DELAY: Duration = Duration::from_millis(10);

/// A binding, and the task that waits for the end of its claim.
const BINDING_BYTES: usize = 2_560;

/// The clients with an open stream, by id. The limit of connections bounds their number.
#[derive(Clone, Default)]
pub(crate) struct ClientStreams(Arc<Mutex<HashMap<String, Arc<StreamClient>>>>);

pub(crate) struct StreamClient {
    sidecar: Arc<dyn Sidecar>,
    connection: StreamConnection,
    binding: Binding,
    /// Such a client also abandons the claims that it has waited for, and may not know of their grants.
    reads_outcomes: bool,
    events: mpsc::Sender<Event>,
    outcomes: PendingOutcomes,
    /// `None` once the stream has ended.
    claims: Mutex<Option<HashMap<ClaimId, ClientClaim>>>,
}

/// A live claim of a client.
struct ClientClaim {
    /// `None` if the client has abandoned the claim. The entry stays, so that a late renewal does not bind it again.
    binding: Option<ClaimBinding>,
    /// Whether a renewal of this client has named the claim.
    was_renewed: bool,
    /// Dropping this stops the task that waits for the end of the claim.
    _watch: oneshot::Sender<()>,
    _memory: Reservation,
}

/// The receiving end of a stream. Dropping it unbinds all claims of the client.
pub(crate) struct OpenStream {
    streams: ClientStreams,
    id: String,
    events: mpsc::Receiver<Event>,
}

impl ClientStreams {
    pub(crate) fn open(
        &self,
        id: &str,
        sidecar: Arc<dyn Sidecar>,
        connection: StreamConnection,
        needs_renewals: bool,
        reads_outcomes: bool,
    ) -> Result<OpenStream, Problem> {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        let binding = match needs_renewals {
            true => Binding::NeedsRenewals(ClientNumber(COUNT.fetch_add(1, Ordering::Relaxed))),
            false => Binding::KeepsAlive,
        };
        let mut clients = self.0.lock();
        let Entry::Vacant(entry) = clients.entry(id.to_owned()) else {
            let detail = "this client id already has a stream; use a new id for each connection";
            return Err(Problem::new(ProblemCode::ClaimConflict, detail));
        };
        let (sender, events) = mpsc::channel(limits::CLIENT_EVENTS_MAX);
        entry.insert(Arc::new(StreamClient {
            sidecar,
            connection,
            binding,
            reads_outcomes,
            events: sender,
            outcomes: PendingOutcomes::default(),
            claims: Mutex::new(Some(HashMap::new())),
        }));
        Ok(OpenStream {
            streams: self.clone(),
            id: id.to_owned(),
            events,
        })
    }

    pub(crate) fn get(&self, id: &str) -> Result<Arc<StreamClient>, Problem> {
        self.0.lock().get(id).cloned().ok_or_else(|| {
            let detail = "this client id has no stream; open one with GET /v1/clients/ID/events, and send the request again";
            Problem::new(ProblemCode::NotFound, detail)
        })
    }
}

impl StreamClient {
    /// `None` if the open stream alone keeps its claims.
    pub(crate) fn renewing_number(&self) -> Option<ClientNumber> {
        match self.binding {
            Binding::NeedsRenewals(number) => Some(number),
            Binding::KeepsAlive => None,
        }
    }

    pub(crate) fn outcomes(&self) -> &PendingOutcomes {
        &self.outcomes
    }

    /// Waits until the stream has room for the event, or has ended.
    pub(crate) async fn send(&self, event: Event) {
        self.events.send(event).await.ok();
    }

    /// Room for one event, if the stream has it now.
    pub(crate) fn room(&self) -> Option<mpsc::Permit<'_, Event>> {
        self.events.try_reserve().ok()
    }

    pub(crate) async fn stream_ended(&self) {
        self.events.closed().await;
    }

    /// Never returns if the stream only breaks.
    pub(crate) async fn closed_by_app(&self) {
        self.stream_ended().await;
        if self.has_broken_stream() {
            std::future::pending::<()>().await;
        }
    }

    /// Whether the stream has ended, and the app may still be there.
    pub(crate) fn has_broken_stream(&self) -> bool {
        self.events.is_closed() && !self.connection.is_closed_by_app()
    }

    pub(crate) fn has_claim(&self, id: &ClaimId) -> bool {
        self.claims
            .lock()
            .as_ref()
            .is_some_and(|it| it.contains_key(id))
    }

    /// Binds a claim, unless the client has it already. The claim is known to be live at `revision`.
    pub(crate) fn bind(self: &Arc<Self>, id: &ClaimId, revision: u64) -> Result<(), ClaimError> {
        let mut claims = self.claims.lock();
        if claims
            .as_ref()
            .is_some_and(|claims| claims.contains_key(id))
        {
            return Ok(());
        }
        // The claim is live already, and the binding keeps it so.
        let mut memory = self.sidecar.memory_budget().charge(MemoryUse::Claims, 0);
        let reserved = memory.try_resize(BINDING_BYTES, Priority::Upkeep);
        reserved.map_err(Unavailable::MemoryFull)?;
        let binding =
            ClaimBinding::existing(&self.sidecar, id, self.connection.clone(), self.binding)?;
        // If the stream has ended meanwhile, the binding is dropped like all the others.
        if let Some(claims) = claims.as_mut() {
            let (watch, stopped) = oneshot::channel();
            let claim = ClientClaim {
                binding: Some(binding),
                was_renewed: false,
                _watch: watch,
                _memory: memory,
            };
            claims.insert(id.clone(), claim);
            tokio::spawn(self.clone().report_end(id.clone(), revision, stopped));
        }
        Ok(())
    }

    /// Binds a claim, and starts its lease anew unless the client has abandoned it.
    pub(crate) fn renew(self: &Arc<Self>, id: &ClaimId) -> Result<(), ClaimError> {
        self.bind(id, 0)?;
        if let Some(claim) = self.claims.lock().as_mut().and_then(|it| it.get_mut(id)) {
            claim.was_renewed = true;
        }
        if self.renewing_number().is_some() {
            self.sidecar.extend_bound_lease(id);
        }
        Ok(())
    }

    /// Lets a claim end with its lease. The app may still be stopping its work, so the locks are not free at once. A
    /// claim whose outcome is still to come is cancelled.
    pub(crate) fn abandon(&self, id: &ClaimId) {
        self.outcomes.cancel(id);
        if let Some(claim) = self
            .claims
            .lock()
            .as_mut()
            .and_then(|claims| claims.get_mut(id))
        {
            drop(claim.binding.take());
        }
    }

    /// Reports nothing more about a claim. It stays bound until the result is dropped.
    pub(crate) fn remove(&self, id: &ClaimId) -> Option<ClaimBinding> {
        self.remove_entry(id)?.binding
    }

    /// Unbinds all claims. If the app has closed the stream, an abandoned claim that it never renewed ends too. Its grant may
    /// have raced with the cancellation of its wait, and a process that exits may not get its `DELETE` out.
    fn end_stream(&self) {
        let claims = self.claims.lock().take().unwrap_or_default();
        let ends_unused = self.reads_outcomes && self.connection.is_closed_by_app();
        for (id, claim) in claims {
            if ends_unused && claim.binding.is_none() && !claim.was_renewed {
                let connection = self.connection.clone();
                drop(ClaimBinding::existing(
                    &self.sidecar,
                    &id,
                    connection,
                    self.binding,
                ));
            }
        }
    }

    fn remove_entry(&self, id: &ClaimId) -> Option<ClientClaim> {
        self.claims.lock().as_mut()?.remove(id)
    }

    async fn report_end(
        self: Arc<Self>,
        id: ClaimId,
        revision: u64,
        stopped: oneshot::Receiver<()>,
    ) {
        let end = tokio::select! {
            biased;
            _ = stopped => return,
            end = self.wait_for_end(&id, revision) => end,
        };
        if self.remove_entry(&id).is_some()
            && let Some(view) = end
        {
            let event = json_event(view.state.as_str(), &ClaimBody::from(&*view));
            let sent = self
                .events
                .send_timeout(event, limits::CLIENT_EVENT_TIMEOUT);
            // Boxed, so that the task is small while the claim holds.
            Box::pin(sent).await.ok();
        }
    }

    /// `None` if the sidecar no longer remembers the claim.
    async fn wait_for_end(&self, id: &ClaimId, mut revision: u64) -> Option<Box<ClaimView>> {
        tokio::time::sleep(WATCH_DELAY).await;
        let wait = Duration::from_millis(limits::WAIT_MS_MAX);
        loop {
            let view = self
                .sidecar
                .claim_view(id, Some(revision), wait)
                .await
                .ok()?;
            if has_ended(view.state) {
                return Some(Box::new(view));
            }
            revision = view.revision;
        }
    }
}

impl OpenStream {
    pub(crate) async fn next_event(&mut self) -> Option<Event> {
        self.events.recv().await
    }
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        let client = self.streams.0.lock().remove(&self.id);
        if let Some(client) = client {
            client.end_stream();
        }
    }
}
