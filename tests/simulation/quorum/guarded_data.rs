//! Apps update the data that a lock protects. They never check whether they still hold the lock: fencing tokens alone must
//! prevent lost updates.

use std::collections::BTreeMap;

use rand::RngExt;
use rand::rngs::StdRng;
use sidelock::table::claim::{LockRequest, Mode};
use sidelock::table::id::Token;

use crate::guarded::{Guarded, Seen as Read};

#[derive(Debug, Default)]
pub struct GuardedData {
    guarded: BTreeMap<String, Guarded>,
    /// The planned reads and writes, by time and number.
    planned: BTreeMap<(u64, u64), Access>,
    planned_count: u64,
}

#[derive(Debug)]
enum Access {
    Read {
        lock: String,
        token: u64,
        /// The time between read and write.
        work_us: u64,
    },
    Write {
        lock: String,
        token: u64,
        read: Read,
    },
}

impl GuardedData {
    fn plan(&mut self, at_us: u64, access: Access) {
        self.planned_count += 1;
        self.planned.insert((at_us, self.planned_count), access);
    }

    /// Plans an update for each newly granted exclusive lock. Some updates take longer than the app holds the lock.
    pub fn plan_updates(
        &mut self,
        now_us: u64,
        locks: &[LockRequest],
        tokens: &[Token],
        rng: &mut StdRng,
    ) {
        for (request, token) in locks.iter().zip(tokens) {
            if request.mode == Mode::Exclusive {
                let work_us = match rng.random_range(0..12) {
                    0 => rng.random_range(2_000_000..8_000_000),
                    _ => rng.random_range(1_000..40_000),
                };
                let read = Access::Read {
                    lock: request.name.to_string(),
                    token: token.get(),
                    work_us,
                };
                self.plan(now_us + rng.random_range(0..20_000), read);
            }
        }
    }

    /// Runs the reads and writes that are due.
    pub fn run_updates(&mut self, now_us: u64) {
        while let Some(entry) = self.planned.first_entry()
            && entry.key().0 <= now_us
        {
            match entry.remove() {
                Access::Read {
                    lock,
                    token,
                    work_us,
                } => {
                    let read = self.guarded.entry(lock.clone()).or_default().read(token);
                    let write = Access::Write { lock, token, read };
                    self.plan(now_us + work_us, write);
                }
                Access::Write { lock, token, read } => {
                    let guarded = self.guarded.entry(lock).or_default();
                    guarded.write(token, read);
                }
            }
        }
    }

    /// The number of updates that were lost although tokens were compared. It must be 0.
    pub fn lost(&self) -> u64 {
        self.guarded.values().map(Guarded::lost).sum()
    }

    pub fn updates(&self) -> u64 {
        self.guarded.values().map(Guarded::updates).sum()
    }

    pub fn refused(&self) -> u64 {
        self.guarded.values().map(|guarded| guarded.refused).sum()
    }

    pub fn lost_without_tokens(&self) -> u64 {
        let lost = self.guarded.values().map(Guarded::lost_without_tokens);
        lost.sum()
    }
}
