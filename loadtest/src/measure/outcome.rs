//! The results of one run, and the figures that the report shows of them.

use std::collections::BTreeMap;
use std::time::Duration;

use super::fairness;
use super::histogram::Latencies;

/// A grant. Times are in nanoseconds since the start of the run.
#[derive(Debug, Clone)]
pub struct Grant {
    pub worker: usize,
    pub granted_ns: u64,
    pub waited: Duration,
}

/// A hold, from the arrival of its grant until its release is sent. Both times count from the start of the run.
#[derive(Debug, Clone, Copy)]
pub struct Hold {
    pub began: Duration,
    pub ended: Duration,
    pub waited: Duration,
}

/// The results of a run.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The time from when an acquire was due to its grant.
    pub acquire: Latencies,
    /// The time from when a worker was free to the grant. Shorter than `acquire` if there are too few workers
    /// for the rate.
    pub service: Latencies,
    /// The time from the request for a release to its response.
    pub release: Latencies,
    /// An acquire and its release, without the hold.
    pub pair: Latencies,
    /// The time from a request to its refusal.
    pub refused: Latencies,
    pub refusals: BTreeMap<String, u64>,
    pub errors: BTreeMap<String, u64>,
    /// Operations that were due but never started, because no worker was free.
    pub unserved: u64,
    pub local_grants: u64,
    pub seconds: f64,
    pub grants: Vec<Grant>,
    pub holds: Vec<Hold>,
    /// The number of grants of each URL.
    pub by_url: Vec<u64>,
}

impl Outcome {
    pub(super) fn of(urls: usize, measured: Duration) -> Self {
        Self {
            seconds: measured.as_secs_f64(),
            by_url: vec![0; urls],
            ..Self::default()
        }
    }

    pub(super) fn merge(&mut self, other: Self) {
        self.acquire.merge(&other.acquire);
        self.service.merge(&other.service);
        self.release.merge(&other.release);
        self.pair.merge(&other.pair);
        self.refused.merge(&other.refused);
        self.unserved += other.unserved;
        self.local_grants += other.local_grants;
        self.grants.extend(other.grants);
        self.holds.extend(other.holds);
        for (all, one) in self.by_url.iter_mut().zip(other.by_url) {
            *all += one;
        }
        for (all, one) in [
            (&mut self.refusals, other.refusals),
            (&mut self.errors, other.errors),
        ] {
            for (word, count) in one {
                *all.entry(word).or_default() += count;
            }
        }
    }

    /// The number of pairs.
    pub fn pairs(&self) -> u64 {
        self.release.count()
    }

    #[expect(
        clippy::cast_precision_loss,
        reason = "counts of a run are far below 2^52"
    )]
    pub fn figures(&self) -> BTreeMap<String, f64> {
        let mut figures = BTreeMap::new();
        let mut put = |name: &str, value: f64| figures.insert(name.to_owned(), value);
        put("pairs_per_s", self.pairs() as f64 / self.seconds);
        put("grants_per_s", self.service.count() as f64 / self.seconds);
        put("refused_per_s", self.refused.count() as f64 / self.seconds);
        put("errors", self.errors.values().sum::<u64>() as f64);
        put("unserved", self.unserved as f64);
        if let Some(mean) = self.acquire.mean() {
            put("acquire_mean_ms", mean);
        }
        let kinds = [
            ("acquire", &self.acquire),
            ("service", &self.service),
            ("release", &self.release),
            ("pair", &self.pair),
            ("refused", &self.refused),
        ];
        for (kind, latencies) in kinds {
            let percentiles = [("p50", 50.0), ("p99", 99.0), ("p999", 99.9), ("max", 100.0)];
            for (name, percent) in percentiles {
                if let Some(value) = latencies.percentile(percent) {
                    put(&format!("{kind}_{name}_ms"), value);
                }
            }
        }
        if self.by_url.len() > 1 {
            put("jain_pods", fairness::jain(&self.by_url));
        }
        figures
    }
}
