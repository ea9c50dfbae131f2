//! The mix of the apps. It changes every few seconds, because features hide each other: a list or a durable claim takes a
//! delegation back, and a busy lock never sees a lease expire.

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use crate::model::Kind;

#[derive(Debug, Clone, Copy)]
pub struct Workload {
    /// Average times between two new apps, and between two reads, in microseconds.
    pub app_interval_us: u64,
    pub read_interval_us: u64,
    /// Most mixes have no breaks, because a break suspends the promises of the claims that it may hit.
    pub break_interval_us: Option<u64>,
    pub kinds: &'static [Kind],
    /// The part of the apps that give up before their wait is over.
    pub impatience: f64,
}

impl Workload {
    /// `break_share` is the part of the mixes with breaks.
    pub fn random(rng: &mut StdRng, break_share: f64) -> Self {
        use Kind::{Durable, Key, Session};
        let mixes: [&[Kind]; 3] = [
            &[Session],
            &[Session, Session, Session, Durable, Durable, Key],
            &[Durable, Durable, Durable, Durable, Key],
        ];
        Self {
            app_interval_us: [10_000, 20_000, 200_000][rng.random_range(0..3)],
            read_interval_us: [60_000, 300_000][rng.random_range(0..2)],
            break_interval_us: rng.random_bool(break_share).then_some(400_000),
            kinds: mixes.choose(rng).expect("there are mixes"),
            impatience: [0.1, 0.7][rng.random_range(0..2)],
        }
    }
}
