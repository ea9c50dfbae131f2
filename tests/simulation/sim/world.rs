//! The state of the simulation, and one step of it. Everything random comes from the seed.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use sidelock_leader::Leader;
use sidelock_platform::clock::Instant;
use sidelock_sidecar::ids::StreamRef;
use sidelock_sidecar::lock_manager::state::{LockManager, LockManagerConfig};
use sidelock_sidecar::recovery::record::SavedState;
use sidelock_table::Table;
use sidelock_table::claim::LockRequest;
use sidelock_table::id::{ClaimId, SessionId};
use sidelock_testkit::sidecar::turn_order::TurnOrder;
use sidelock_wire::v1;

use crate::belief::Beliefs;
use crate::durable_apps::DurableApps;
use crate::log::Log;
use crate::releases::Releases;
use crate::settings::lock_manager_config;
use crate::streams::NodeStream;
use crate::trace::Trace;

pub const STEP_MS: u64 = 5;
pub const PODS: usize = 3;
/// The greatest difference between the clock rates of a sidecar and the leader. The sidecars expect a little more.
pub const RATE_PPM_MAX: i64 = 99_000;

/// One sidecar and its stream to the core.
pub struct Pod {
    pub manager: LockManager,
    pub config: LockManagerConfig,
    /// The start value of its clock, and by how many parts per million it is faster than the leader's.
    pub clock_offset_ms: u64,
    pub clock_rate_ppm: i64,
    /// The saved state, for the next process.
    pub saved: SavedState,
    pub stream: u64,
    pub up: bool,
    pub at_node: NodeStream,
    pub to_core: VecDeque<(u64, v1::SidecarFrame)>,
    pub to_pod: VecDeque<(u64, v1::CoreFrame)>,
    /// Frames to the sidecar arrive only after this time.
    pub incoming_blocked_until: u64,
    /// The process is paused until then.
    pub paused_until: u64,
    /// The sidecar cannot connect before this time.
    pub cut_until: u64,
    /// Frames in both directions are slow until then.
    pub slow_until: u64,
    pub claims: Vec<ClaimId>,
    pub last_locks: Option<Vec<LockRequest>>,
    pub releases: Releases,
}

/// How often each event has happened. A run without faults would prove nothing.
#[derive(Debug, Default)]
pub struct Coverage {
    pub grants: u64,
    pub local: u64,
    /// Local grants of a semaphore's permits.
    pub permits: u64,
    pub recalls: u64,
    pub lost: u64,
    /// Granted claims that a restarted process has resumed.
    pub inherited: u64,
    pub elections: u64,
    pub cuts: u64,
    pub slow: u64,
    pub pauses: u64,
    pub stalls: u64,
    /// Entries that began while another was in flight.
    pub overlaps: u64,
    pub turn_faults: u64,
    /// Turns whose first claim was cancelled before they reached the sidecar.
    pub kept_turns: u64,
}

impl Coverage {
    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Self) {
        self.grants += other.grants;
        self.local += other.local;
        self.permits += other.permits;
        self.recalls += other.recalls;
        self.lost += other.lost;
        self.inherited += other.inherited;
        self.elections += other.elections;
        self.cuts += other.cuts;
        self.slow += other.slow;
        self.pauses += other.pauses;
        self.stalls += other.stalls;
        self.overlaps += other.overlaps;
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "grants={} local={} permits={} recalls={} lost={} inherited={} elections={} cuts={} slow={} pauses={} stalls={} overlaps={}",
            self.grants,
            self.local,
            self.permits,
            self.recalls,
            self.lost,
            self.inherited,
            self.elections,
            self.cuts,
            self.slow,
            self.pauses,
            self.stalls,
            self.overlaps
        )
    }
}

pub struct World {
    pub now: u64,
    pub rng: StdRng,
    pub table: Table,
    pub listings: crate::listings::Listings,
    pub pods: Vec<Pod>,
    /// Frames of killed processes that have not arrived yet.
    pub stale_frames: Vec<(u64, v1::SidecarFrame)>,
    pub leader: Leader,
    pub log: Log,
    pub term: u64,
    /// The leader is paused until then.
    pub stalled_until: u64,
    pub beliefs: Beliefs,
    pub durable: DurableApps,
    /// When each session was last renewed.
    pub renewed: BTreeMap<SessionId, u64>,
    pub next_claim: u64,
    /// Whether apps also use short leases and `min_hold`.
    pub has_short_leases: bool,
    /// This sidecar acts like one before 0.7.0.
    pub old_pod: Option<usize>,
    pub turn_order: TurnOrder,
    pub coverage: Coverage,
    pub trace: Trace,
}

pub fn at(ms: u64) -> Instant {
    Instant::from_boot(Duration::from_millis(ms))
}

/// The time that a sidecar's clock shows.
pub fn clock(now_ms: u64, clock_offset_ms: u64, clock_rate_ppm: i64) -> Instant {
    let us = i64::try_from(now_ms * 1_000).expect("a short run");
    let shown = us + us * clock_rate_ppm / 1_000_000;
    Instant::from_boot(
        Duration::from_millis(clock_offset_ms) + Duration::from_micros(shown.unsigned_abs()),
    )
}

impl World {
    pub fn new(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let pods = (0..PODS).map(|pod| {
            let config = lock_manager_config(pod, 1, rng.random());
            let (clock_offset_ms, clock_rate_ppm) = (
                rng.random_range(0..100_000),
                rng.random_range(-RATE_PPM_MAX..=RATE_PPM_MAX),
            );
            let now = clock(1_000, clock_offset_ms, clock_rate_ppm);
            Pod {
                manager: LockManager::new(config.clone(), now),
                config,
                clock_offset_ms,
                clock_rate_ppm,
                saved: SavedState::default(),
                stream: 0,
                up: false,
                at_node: NodeStream::default(),
                to_core: VecDeque::new(),
                to_pod: VecDeque::new(),
                incoming_blocked_until: 0,
                paused_until: 0,
                cut_until: 0,
                slow_until: 0,
                claims: Vec::new(),
                last_locks: None,
                releases: Releases::default(),
            }
        });
        Self {
            now: 1_000,
            pods: pods.collect(),
            rng,
            table: Table::default(),
            stale_frames: Vec::new(),
            leader: Leader::default(),
            log: Log::default(),
            listings: Default::default(),
            term: 1,
            stalled_until: 0,
            beliefs: Beliefs::default(),
            durable: DurableApps::default(),
            renewed: BTreeMap::new(),
            next_claim: 0,
            has_short_leases: false,
            old_pod: None,
            turn_order: TurnOrder::default(),
            coverage: Coverage::default(),
            trace: Trace::default(),
        }
    }

    /// The time that the clock of this pod shows.
    pub fn clock(&self, pod: usize) -> Instant {
        let one = &self.pods[pod];
        clock(self.now, one.clock_offset_ms, one.clock_rate_ppm)
    }

    pub fn stream(&self, pod: usize) -> StreamRef {
        StreamRef {
            node: 0,
            number: self.pods[pod].stream,
        }
    }

    pub fn step(&mut self) {
        self.step_by(STEP_MS);
    }

    pub fn step_by(&mut self, ms: u64) {
        self.now += ms;
        self.queue_stale_frames();
        if self.stalled_until <= self.now {
            self.run_node();
        }
        for pod in 0..PODS {
            if self.pods[pod].paused_until > self.now {
                continue;
            }
            self.work(pod);
            self.check();
        }
        self.check();
    }
}
