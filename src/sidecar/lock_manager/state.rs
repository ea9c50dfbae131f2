//! The parts of the lock manager, and its timers.
//!
//! The lock manager has no clock and does no I/O. Its caller first calls [`LockManager::advance`], then passes on a request or a
//! frame, and then takes the records, the responses and the frames. Each part keeps its own state private, and changes no other.

use std::sync::Arc;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::drain_stage::DrainStage;
use super::errors::AppErrors;
use super::responses::Responses;
pub use super::responses::{CallerResponse, Completion};
use super::retry_estimator::RetryEstimator;
use super::step::Step;
use crate::claims::blockers::Blockers;
use crate::claims::long_queues::LongQueues;
use crate::claims::moving::MovingClaims;
use crate::claims::store::Claims;
use crate::delegations::store::Delegations;
use crate::durable::call_queue::CallQueue;
use crate::durable::give_backs::GiveBacks;
use crate::durable::promises::Promises;
use crate::ids::{CallerId, ClaimKey};
use crate::reads::cache::ReadCache;
use crate::reads::pending::PendingReads;
use crate::recovery::resume::Recovery;
use crate::session::cluster_session::ClusterSession;
use crate::session::lease::{SessionConfig, earliest};
use crate::session::safe_deadline::ClockMargin;
use crate::telemetry_event::{TelemetryEvent, TelemetryLog};
use sidelock_platform::clock::Instant;
use sidelock_platform::memory_budget::MemoryBudget;
use sidelock_queries::NamePrefix;
use sidelock_table::id::ClaimId;

/// Timers that one call handles, so that many at once do not delay a request for long. The next call handles the rest.
/// A claim that a request is about is checked first.
const TIMERS_PER_CALL_MAX: usize = 4_096;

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
    pub(super) started_at: Instant,
    pub(super) memory: MemoryBudget,
    pub(super) claims: Claims,
    pub(super) delegations: Delegations,
    pub(super) long_queues: LongQueues,
    pub(super) blockers: Blockers,
    pub(super) session: ClusterSession,
    pub(super) reads: PendingReads,
    pub(super) read_cache: ReadCache,
    pub(super) calls: CallQueue,
    pub(super) give_backs: GiveBacks,
    pub(super) promises: Promises,
    pub(super) recovery: Recovery,
    pub(super) responses: Responses,
    pub(super) telemetry: TelemetryLog,
    pub(super) errors: AppErrors,
    pub(super) moving_claims: MovingClaims,
    pub(super) drain: DrainStage,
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
        let attempt_rng = StdRng::from_seed(config.rng_seed.map(|byte| !byte));
        let (node_count, no_quorum_after) = (config.node_count, config.no_quorum_after);
        Self {
            errors: AppErrors::new(config.name_prefix.clone(), retry_estimator),
            name_prefix: config.name_prefix,
            started_at: now,
            claims: Claims::new(config.persist_claims, &config.memory, hash_key),
            delegations: Delegations::new(config.delegations_enabled, &config.memory),
            long_queues: LongQueues::default(),
            blockers: Blockers::default(),
            session: ClusterSession::new(session_config, node_count, no_quorum_after, rng, now),
            reads: PendingReads::default(),
            read_cache: ReadCache::new(&config.memory),
            calls: CallQueue::default(),
            give_backs: GiveBacks::new(config.persist_claims, attempt_rng),
            promises: Promises::new(&config.memory, config.clock_margin),
            recovery: Recovery::new(config.persist_claims),
            responses: Responses::default(),
            telemetry: TelemetryLog::default(),
            moving_claims: MovingClaims::default(),
            drain: DrainStage::NotStarted,
            frames_sent: 0,
            memory: config.memory,
        }
    }

    /// Does everything that is due. Must be called before each request or frame, so that each decision sees the present state.
    pub fn advance(&mut self, now: Instant) {
        self.claims.create_tombstones(now);
        for _ in 0..TIMERS_PER_CALL_MAX {
            let Some(key) = self.claims.pop_timer(now) else {
                break;
            };
            self.step(now).handle_claim_timeouts(key);
        }
        self.step(now).handle_other_timeouts();
    }

    /// When to call [`Self::advance`] again at the latest.
    pub fn next_wake(&self, now: Instant) -> Option<Instant> {
        let requests = earliest(self.calls.next_deadline(), self.reads.next_deadline());
        let requests = requests.map(|at| at + self.session.timeout_extension());
        let claims = earliest(self.claims.next_deadline(), requests);
        let claims = earliest(claims, self.moving_claims.next_deadline());
        let claims = earliest(claims, self.give_backs.next_deadline());
        let claims = earliest(claims, self.drain.next_deadline());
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

    /// The claim with this id, after everything that is due for it has been done.
    pub(super) fn find_claim(&mut self, now: Instant, id: &ClaimId) -> Option<ClaimKey> {
        let key = self.claims.find(now, id)?;
        if !self.is_draining() && self.claims.due_timeout(now, key).is_none() {
            return Some(key);
        }
        let mut step = self.step(now);
        step.handle_claim_timeouts(key);
        step.note_use_in_drain(key);
        drop(step);
        // The claim may have been forgotten by now.
        self.claims.key_of(id)
    }

    pub(super) fn step(&mut self, now: Instant) -> Step<'_> {
        Step {
            now,
            name_prefix: &self.name_prefix,
            memory: &self.memory,
            claims: &mut self.claims,
            delegations: &mut self.delegations,
            long_queues: &mut self.long_queues,
            blockers: &mut self.blockers,
            moving_claims: &mut self.moving_claims,
            session: &mut self.session,
            calls: &mut self.calls,
            give_backs: &mut self.give_backs,
            promises: &mut self.promises,
            reads: &mut self.reads,
            read_cache: &mut self.read_cache,
            recovery: &mut self.recovery,
            drain: &mut self.drain,
            responses: &mut self.responses,
            errors: &mut self.errors,
            telemetry: &mut self.telemetry,
        }
    }
}
