//! How jobs that arrive at several pods are spread over locks.

use rand::RngExt;
use rand::rngs::StdRng;

/// A multiple of each number of pods.
pub const ACCOUNTS: usize = 100;
const ZIPF_NAMES: f64 = 1_000.0;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Spread {
    Uniform,
    /// The lock with rank n gets a share of about 1/n.
    Zipf,
    /// Each use of a lock is at the next pod.
    RoundRobin,
    /// One pod uses each name twice.
    Twice,
    /// Nine in ten uses of a lock are at its usual pod.
    UsualPod,
    OneLock,
}

impl Spread {
    /// The lock of the job with this number. Jobs go to the pods in turn.
    pub fn lock_of(self, job: usize, pods: usize, rng: &mut StdRng) -> usize {
        match self {
            Self::Uniform => rng.random_range(0..ACCOUNTS),
            Self::Zipf => ZIPF_NAMES.powf(rng.random()) as usize,
            Self::RoundRobin => job % (ACCOUNTS + 1),
            Self::Twice => job / (2 * ACCOUNTS) * ACCOUNTS + job % ACCOUNTS,
            Self::UsualPod => {
                let offset = usize::from(rng.random_ratio(1, 10)) * rng.random_range(1..pods);
                rng.random_range(0..ACCOUNTS / pods) * pods + (job + offset) % pods
            }
            Self::OneLock => 0,
        }
    }
}
