//! The lock manager: connects the components and decides what happens to the claims of this sidecar.
//!
//! The lock manager has no clock and does no I/O. Each method gets the time and changes the state; responses and frames are taken
//! afterwards. The components never call each other. See `lock_effects.rs` for what follows from a change of a lock.

use std::sync::Arc;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::refusals::refusal_error;
use super::responses::Responses;
pub use super::responses::{CallerResponse, Completion};
use super::retry_estimator::RetryEstimator;
use super::silent_drain::SilentDrain;
use crate::claims::claim::Claim;
use crate::claims::long_queues::LongQueues;
use crate::claims::moving::MovingClaims;
use crate::claims::store::Claims;
use crate::claims::view::{ViewContext, claim_view};
use crate::delegations::store::Delegations;
use crate::durable::call_queue::CallQueue;
use crate::durable::calls::Calls;
use crate::durable::give_backs::GiveBacks;
use crate::durable::promises::Promises;
use crate::ids::{CallerId, StreamRef};
use crate::reads::cache::ReadCache;
use crate::reads::local_reads::LocalReads;
use crate::reads::pending::PendingReads;
use crate::recovery::resume::Recovery;
use crate::service::{ClaimError, ClaimView, Unavailable};
use crate::session::cluster_session::ClusterSession;
use crate::session::lease::{SessionConfig, earliest};
use crate::session::safe_deadline::ClockMargin;
use crate::telemetry_event::{TelemetryEvent, TelemetryLog};
use sidelock_platform::clock::Instant;
use sidelock_platform::memory_budget::MemoryBudget;
use sidelock_table::reply::Refusal;
use sidelock_wire::queries::NamePrefix;

/// Settings of the lock manager.
#[derive(Debug, Clone)]
pub struct LockManagerConfig {
    /// Number of configured cluster nodes.
    pub node_count: usize,
    /// TTL of the session.
    pub session_ttl: Duration,
    /// Name of this sidecar, for people.
    pub identity: Arc<str>,
    /// How much clocks may differ.
    pub clock_margin: ClockMargin,
    /// How long requests are held while no quorum is seen.
    pub no_quorum_after: Duration,
    pub name_prefix: NamePrefix,
    /// Whether locks can be delegated to this sidecar.
    pub delegations_enabled: bool,
    /// Whether the sidecar has a state directory.
    pub persist_claims: bool,
    /// Shared with the listeners, and with the lock managers of other clusters.
    pub memory: MemoryBudget,
    /// Seed of all random numbers: session keys and jitter.
    pub rng_seed: [u8; 32],
}

/// The claims of this sidecar, its session, and everything that is under way.
#[derive(Debug)]
pub struct LockManager {
    pub(super) name_prefix: NamePrefix,
    /// The identity that the access rules see, as a node has last reported it.
    pub(super) verified_identity: Option<Arc<str>>,
    pub(super) started_at: Instant,
    pub(super) memory: MemoryBudget,
    pub(super) claims: Claims,
    pub(super) delegations: Delegations,
    pub(super) long_queues: LongQueues,
    pub(super) session: ClusterSession,
    pub(super) call_queue: CallQueue,
    pub(super) reads: PendingReads,
    pub(super) read_cache: ReadCache,
    pub(super) calls: Calls,
    pub(super) give_backs: GiveBacks,
    pub(super) promises: Promises,
    pub(super) clock_margin: ClockMargin,
    /// Numbers the attempts of durable claims.
    pub(super) attempt_rng: StdRng,
    pub(super) recovery: Recovery,
    pub(super) responses: Responses,
    pub(super) telemetry: TelemetryLog,
    pub(super) retry_estimator: RetryEstimator,
    pub(super) moving_claims: MovingClaims,
    pub(super) is_draining: bool,
    pub(super) silent_drain: Option<SilentDrain>,
    pub(super) frames_sent: u64,
}

impl LockManager {
    /// A lock manager without claims and without a session.
    pub fn new(config: LockManagerConfig, now: Instant) -> Self {
        let mut rng = StdRng::from_seed(config.rng_seed);
        let retry_estimator = RetryEstimator::new(StdRng::from_rng(&mut rng));
        let session_config = SessionConfig {
            ttl: config.session_ttl,
            identity: config.identity,
            name_prefix: config.name_prefix.own().clone(),
            clock_margin: config.clock_margin,
            // Two renewals in a row may get lost.
            renew_interval: config.session_ttl / 3,
        };
        let hash_key = StdRng::from_seed(config.rng_seed.map(u8::reverse_bits)).random();
        let (node_count, no_quorum_after) = (config.node_count, config.no_quorum_after);
        Self {
            name_prefix: config.name_prefix,
            verified_identity: None,
            started_at: now,
            claims: Claims::new(config.persist_claims, &config.memory, hash_key),
            delegations: Delegations::new(config.delegations_enabled, &config.memory),
            long_queues: LongQueues::default(),
            session: ClusterSession::new(session_config, node_count, no_quorum_after, rng, now),
            call_queue: CallQueue::default(),
            reads: PendingReads::default(),
            read_cache: ReadCache::new(&config.memory),
            calls: Calls::default(),
            give_backs: GiveBacks::new(config.persist_claims),
            promises: Promises::new(&config.memory),
            clock_margin: config.clock_margin,
            attempt_rng: StdRng::from_seed(config.rng_seed.map(|byte| !byte)),
            recovery: Recovery::new(config.persist_claims),
            responses: Responses::default(),
            telemetry: TelemetryLog::default(),
            retry_estimator,
            moving_claims: MovingClaims::default(),
            is_draining: false,
            silent_drain: None,
            frames_sent: 0,
            memory: config.memory,
        }
    }

    /// When to call [`Self::advance`] again at the latest.
    pub fn next_wake(&self, now: Instant) -> Option<Instant> {
        let requests = earliest(self.call_queue.next_deadline(), self.reads.next_deadline());
        let requests = requests.map(|at| at + self.session.timeout_extension());
        let claims = earliest(self.claims.next_deadline(), requests);
        let claims = earliest(claims, self.moving_claims.next_deadline());
        let claims = earliest(claims, self.give_backs.next_deadline());
        let claims = earliest(
            claims,
            self.silent_drain.and_then(SilentDrain::next_deadline),
        );
        let locks = earliest(claims, self.delegations.next_deadline());
        earliest(locks, self.session.next_deadline(now))
    }

    /// The responses that have become ready since the last call.
    pub fn take_responses(&mut self) -> Vec<(CallerId, CallerResponse)> {
        for caller in self.claims.take_woken_watchers() {
            self.responses.respond(caller, CallerResponse::ClaimChanged);
        }
        self.responses.take_ready()
    }

    /// Collects telemetry events from now on. The caller must take them after each step.
    pub fn enable_telemetry(&mut self) {
        self.telemetry.enable();
    }

    /// The events since the last call.
    pub fn take_telemetry_events(&mut self) -> Vec<TelemetryEvent> {
        self.telemetry.take()
    }

    /// Claims that have not ended.
    pub fn live_claims(&self) -> u64 {
        self.claims.granted_count() + self.claims.queued_count()
    }

    /// Claims that need this sidecar, and grants that it has yet to give back. Other sidecars can serve durable claims,
    /// but a Redis client knows only this one.
    pub fn dependent_claims(&self) -> u64 {
        self.claims.in_session_count() + self.claims.key_count() + self.pending_give_backs()
    }

    /// Requests for durable claims that no app waits for, and that the cluster has not undone yet.
    pub fn pending_give_backs(&self) -> u64 {
        self.give_backs.pending_count()
    }

    /// Released claims whose minimum hold time is not over. Walks over all claims.
    pub fn claims_in_min_hold(&self) -> u64 {
        self.claims.in_min_hold_count()
    }

    /// The open stream to each node.
    pub fn streams(&self) -> impl Iterator<Item = StreamRef> {
        self.session.streams()
    }

    /// Whether the sidecar accepts no new claims because it stops.
    pub fn is_draining(&self) -> bool {
        self.is_draining
    }

    /// Whether the cluster has answered everything, and nothing waits to be sent.
    pub fn is_idle(&self) -> bool {
        self.session.is_idle() && !self.recovery.is_pending() && self.pending_give_backs() == 0
    }

    /// The prefix of all lock names.
    pub fn name_prefix(&self) -> &NamePrefix {
        &self.name_prefix
    }

    /// How long requests are held while no quorum is seen.
    pub fn no_quorum_after(&self) -> Duration {
        self.session.no_quorum_after()
    }

    /// How much longer requests are held at present, because the cluster is slow.
    pub fn timeout_extension(&self) -> Duration {
        self.session.timeout_extension()
    }

    /// The error for requests that need the cluster while it cannot decide.
    pub fn unavailable_error(&mut self) -> Unavailable {
        Unavailable::Outage {
            cause: self.session.outage(),
            retry_after: self.retry_estimator.for_missing_quorum(),
        }
    }

    pub(super) fn session_lost_error(&mut self) -> Unavailable {
        let retry_after = self.retry_estimator.for_missing_quorum();
        Unavailable::SessionLost { retry_after }
    }

    /// The error for an app whose claim the cluster has refused.
    pub fn refusal_error(&mut self, refusal: Refusal) -> ClaimError {
        if let Refusal::Denied { .. } = refusal
            && let Some(error) = self.lapsed_credential_error()
        {
            return error.into();
        }
        let retry_estimator = &mut self.retry_estimator;
        refusal_error(
            &self.name_prefix,
            self.verified_identity.as_ref(),
            refusal,
            |waiter_count| retry_estimator.for_held_lock(waiter_count),
        )
    }

    /// Nodes deny a sidecar with a lapsed credential as they deny one without a rule. The app learns the real cause.
    pub(super) fn explain_denial(&mut self, error: Unavailable) -> Unavailable {
        match error {
            Unavailable::Forbidden(_) => self.lapsed_credential_error().unwrap_or(error),
            other => other,
        }
    }

    fn lapsed_credential_error(&mut self) -> Option<Unavailable> {
        Some(Unavailable::Outage {
            cause: self.session.lapsed_credential()?,
            retry_after: self.retry_estimator.for_missing_quorum(),
        })
    }

    pub(super) fn overloaded_error(&mut self) -> Unavailable {
        let delay = self.session.average_delay();
        Unavailable::Overloaded {
            retry_after: self.retry_estimator.for_overload(delay),
        }
    }

    pub(super) fn claim_view(&self, now: Instant, claim: &Claim) -> ClaimView {
        let context = ViewContext {
            now,
            safe_deadline: self.session.safe_deadline(now),
            promises: &self.promises,
            mode: self.session.mode(now),
        };
        claim_view(claim, context)
    }

    /// The locks that this sidecar can read without the cluster.
    pub(super) fn local_reads(&self, now: Instant) -> LocalReads<'_> {
        LocalReads {
            now,
            name_prefix: &self.name_prefix,
            claims: &self.claims,
            delegations: &self.delegations,
            session: &self.session,
        }
    }
}
