//! Chooses at random what an app claims, and how it behaves.

use std::ops::Range;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use sidelock::sidecar::service::ClaimRequest;
use sidelock::table::claim::{LockRequest, Mode};
use sidelock::table::id::LockName;

use super::workload::Workload;
use crate::model::Kind;
use crate::random_claims::{LOCKS, random_claim};
use crate::world::PODS;

/// Fewer apps want these than [`LOCKS`], so they can hold for longer.
const JOB_LOCKS: [&str; 8] = [
    "job-0", "job-1", "job-2", "job-3", "job-4", "job-5", "job-6", "job-7",
];
/// Mostly the apps of one pod want these, so they are delegated, and sometimes recalled.
const POD_LOCKS: [[&str; 2]; PODS] = [["d0", "d3"], ["d1", "d4"], ["d2", "d5"]];
pub const POPULAR_LOCK: &str = POD_LOCKS[0][0];
/// All are shorter than the quarantine after a restore.
const TTLS_MS: [u64; 4] = [500, 1_500, 4_000, 6_000];

/// Times are in microseconds.
#[derive(Debug, Clone)]
pub struct Plan {
    pub kind: Kind,
    pub request: ClaimRequest,
    /// After this time without a grant, the app hangs up, or deletes its queued claim.
    pub patience_us: Option<u64>,
    /// Whether the app hangs up at the last moment, when the sidecar is about to write its response.
    pub misses_response: bool,
    pub work_us: u64,
    /// The time from one renewal to the next.
    pub renewal_us: Range<u64>,
    /// Whether the app renews with other leases and values, and through other sidecars.
    pub varies_renewals: bool,
    /// Whether the app reads its claim after a renewal that took over a tenth of the safe time.
    pub reads_after_slow_renewal: bool,
    pub binds_stream: bool,
    /// Whether the app verifies its token after the grant and each renewal, as its resource would before a write.
    pub verifies: bool,
    /// Whether the app repeats its request once if the cluster is unavailable.
    pub retries: bool,
    pub deletes_after_failure: bool,
    /// Otherwise the app dies at the end of its work.
    pub releases: bool,
}

impl Plan {
    /// A claim over the locks that all apps want.
    pub fn on_hot_locks(rng: &mut StdRng, kind: Kind) -> Self {
        let mut request = random_claim(rng);
        request.ttl = random_ttl(rng);
        if kind == Kind::Key {
            request
                .locks
                .iter_mut()
                .for_each(|it| it.mode = Mode::Exclusive);
            request.value = Some("v".into());
        } else {
            request.is_durable = kind == Kind::Durable;
            request.queue = rng.random_ratio(1, 3);
            if rng.random_bool(0.5) {
                request.wait = Duration::from_micros(any_scale(rng, 50_000, 8));
            }
            if rng.random_ratio(1, 12) {
                request.min_hold = Duration::from_millis(rng.random_range(100..600));
            }
            if rng.random_ratio(1, 8) {
                request.hold_max = Some(Duration::from_millis(rng.random_range(600..1_500)));
                request.stated_hold_max = request.hold_max;
            }
        }
        Self {
            kind,
            request,
            patience_us: None,
            misses_response: false,
            work_us: any_scale(rng, 5_000, 5),
            renewal_us: 20_000..600_000,
            varies_renewals: true,
            reads_after_slow_renewal: false,
            binds_stream: kind == Kind::Session && rng.random_ratio(1, 8),
            verifies: false,
            retries: rng.random_ratio(1, 4),
            deletes_after_failure: rng.random_ratio(1, 5),
            releases: true,
        }
    }

    pub fn random(rng: &mut StdRng, pod: usize, workload: &Workload) -> Self {
        let kind = workload.kinds[rng.random_range(0..workload.kinds.len())];
        let mut plan = Self::on_hot_locks(rng, kind);
        plan.patience_us = rng
            .random_bool(workload.impatience)
            .then(|| any_scale(rng, 20_000, 6));
        plan.misses_response = rng.random_bool(workload.impatience / 2.0);
        match (kind, rng.random_range(0..10)) {
            (_, 0..4) => {}
            (Kind::Session, 4..9) => {
                let usual_pod = (pod + usize::from(rng.random_ratio(1, 10))) % PODS;
                plan.move_to(rng, &POD_LOCKS[usual_pod]);
                plan.work_us = any_scale(rng, 5_000, 7);
                if rng.random_ratio(7, 8) {
                    plan.suit_delegation();
                }
            }
            _ => {
                plan.move_to(rng, &JOB_LOCKS);
                plan.work_us = any_scale(rng, 10_000, 8);
                if rng.random_bool(0.5) {
                    plan.request.wait = Duration::from_secs(8);
                }
                plan.releases = !rng.random_ratio(1, 25);
                // A job that is stuck, and goes on renewing.
                if workload.break_interval_us.is_some() && rng.random_ratio(1, 3) {
                    (plan.work_us, plan.varies_renewals) = (any_scale(rng, 2_500_000, 1), false);
                }
            }
        }
        plan.verifies = plan.work_us > plan.renewal_us.end && rng.random_ratio(2, 3);
        plan
    }

    /// One of many short tasks that want the same lock.
    pub fn on_popular_lock(rng: &mut StdRng) -> Self {
        let mut plan = Self::on_hot_locks(rng, Kind::Session);
        plan.suit_delegation();
        plan.request.locks[0].name = lock_name(POPULAR_LOCK);
        if rng.random_ratio(1, 4) {
            plan.request.locks[0].mode = Mode::Shared;
        }
        plan.request.wait = Duration::from_micros(any_scale(rng, 100_000, 5));
        plan.patience_us = rng.random_ratio(1, 5).then(|| any_scale(rng, 20_000, 4));
        plan.work_us = any_scale(rng, 2_000, 4);
        plan
    }

    /// A durable claim that its app renews as the client packages do.
    pub fn steady_holder(lock: &str, ttl: Duration, work_us: u64) -> Self {
        let third = ttl.as_micros() as u64 / 3;
        Self {
            kind: Kind::Durable,
            request: ClaimRequest {
                locks: vec![LockRequest {
                    name: lock_name(lock),
                    mode: Mode::Exclusive,
                }],
                ttl,
                is_durable: true,
                ..ClaimRequest::default()
            },
            patience_us: None,
            misses_response: false,
            work_us,
            renewal_us: third..third + 1,
            varies_renewals: false,
            reads_after_slow_renewal: true,
            binds_stream: false,
            verifies: false,
            retries: false,
            deletes_after_failure: false,
            releases: true,
        }
    }

    /// Leaves out all that makes a sidecar return its delegation.
    fn suit_delegation(&mut self) {
        let request = &mut self.request;
        request.locks.truncate(1);
        request.locks[0].mode = Mode::Exclusive;
        (request.owner, request.value, request.priority) = (None, None, 0);
        (request.min_hold, self.varies_renewals) = (Duration::ZERO, false);
    }

    fn move_to(&mut self, rng: &mut StdRng, names: &[&str]) {
        let first = rng.random_range(0..names.len());
        for (index, lock) in self.request.locks.iter_mut().enumerate() {
            lock.name = lock_name(names[(first + index) % names.len()]);
        }
    }
}

/// The names that random apps use.
pub fn all_locks() -> impl Iterator<Item = LockName> {
    let names = LOCKS
        .iter()
        .chain(&JOB_LOCKS)
        .chain(POD_LOCKS.as_flattened());
    names.map(|name| lock_name(name))
}

pub fn random_ttl(rng: &mut StdRng) -> Duration {
    Duration::from_millis(TTLS_MS[rng.random_range(0..TTLS_MS.len())])
}

/// A time in one of so many doublings of `min_us`, which are equally likely. Races need short times, and faults long ones.
fn any_scale(rng: &mut StdRng, min_us: u64, doublings: u32) -> u64 {
    let from = min_us << rng.random_range(0..doublings);
    rng.random_range(from..2 * from) / 1_000 * 1_000
}

fn lock_name(name: &str) -> LockName {
    LockName::parse(name).expect("a name")
}
