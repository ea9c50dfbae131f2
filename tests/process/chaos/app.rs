//! Apps that take locks and change the protected data. They never check whether they still hold the lock before
//! they write.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use sidelock_testkit::sidecar::linearizability::{self, Grant, Mode};

use crate::client::{Client, Granted, Kind, NotGranted, now_ms};
use crate::guarded::Guarded;
use crate::{APP_KINDS, lock_name, locks, pool};

/// The longest time between read and write, without a pause.
const WORK_MS: u64 = 20;
/// One in 60 claims pauses for longer than its lease.
const PAUSE_ONE_IN: u32 = 60;
const PAUSE: Duration = Duration::from_secs(5);
/// The limit of the semaphore.
const PERMITS: usize = 3;

/// The grants and updates of all apps.
#[derive(Default)]
pub struct Record {
    locks: Mutex<BTreeMap<usize, (Vec<Grant>, Guarded)>>,
    kinds: Mutex<BTreeMap<Kind, u64>>,
    unknown: AtomicU64,
    stopped: AtomicBool,
}

/// The result of a run.
pub struct Verdict {
    broken: Vec<String>,
    grants: usize,
    /// The granted claims of each kind.
    kinds: BTreeMap<Kind, u64>,
    lost: u64,
    lost_without: u64,
    updates: u64,
    refused: u64,
    unknown: u64,
}

pub struct App {
    number: usize,
    client: Client,
    record: Arc<Record>,
    rng: StdRng,
}

impl Record {
    pub fn stop(&self) {
        self.stopped.store(true, Ordering::Relaxed);
    }

    fn at<R>(&self, lock: usize, act: impl FnOnce(&mut Vec<Grant>, &mut Guarded) -> R) -> R {
        let mut locks = self.locks.lock();
        let (grants, guarded) = locks.entry(lock).or_default();
        act(grants, guarded)
    }

    fn count_grant(&self, kind: Kind) {
        let mut kinds = self.kinds.lock();
        *kinds.entry(kind).or_default() += 1;
    }

    pub fn verdict(&self) -> Verdict {
        let locks = self.locks.lock();
        let sum =
            |what: fn(&Guarded) -> u64| locks.values().map(|(_, guarded)| what(guarded)).sum();
        let broken = locks.iter().filter_map(|(lock, (grants, _))| {
            let broken = linearizability::check(grants).err()?;
            Some(format!("{}: {broken}", lock_name(*lock)))
        });
        Verdict {
            broken: broken.collect(),
            grants: locks.values().map(|(grants, _)| grants.len()).sum(),
            lost: sum(Guarded::lost),
            lost_without: sum(Guarded::lost_without_tokens),
            updates: sum(Guarded::updates),
            refused: sum(|guarded| guarded.refused),
            unknown: self.unknown.load(Ordering::Relaxed),
            kinds: self.kinds.lock().clone(),
        }
    }
}

impl Verdict {
    pub fn check(&self) {
        assert!(self.broken.is_empty(), "{:#?}", self.broken);
        assert_eq!(
            self.lost, 0,
            "updates were lost although tokens were compared"
        );
        assert!(self.grants > 200, "too few grants: {}", self.grants);
        for kind in APP_KINDS {
            assert!(
                self.kinds.get(&kind) > Some(&10),
                "too few grants of {kind:?}"
            );
        }
        assert!(
            self.lost_without > 0 && self.refused > 0,
            "no app wrote after the end of its lease, so the tokens were not tested"
        );
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "granted claims: {:?}", self.kinds)?;
        writeln!(
            out,
            "grants: {}, updates: {}, lost with tokens: {}, lost without: {}, refused: {}, requests without a response: {}",
            self.grants, self.updates, self.lost, self.lost_without, self.refused, self.unknown
        )
    }
}

impl App {
    pub fn new(number: usize, client: Client, record: Arc<Record>, seed: u64) -> Self {
        Self {
            number,
            client,
            record,
            rng: StdRng::seed_from_u64(seed.wrapping_mul(1_000) + number as u64),
        }
    }

    pub async fn run(mut self) {
        let mut count = 0_u64;
        while !self.record.stopped.load(Ordering::Relaxed) {
            count += 1;
            let requested_locks = self.requested_locks();
            let id = format!("app-{}-{count}", self.number);
            if !self.claim_once(&requested_locks, &id).await {
                // The sidecar is down or refuses claims.
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }

    /// Mostly one exclusive lock.
    fn requested_locks(&mut self) -> Vec<(usize, Mode)> {
        let lock = self.rng.random_range(0..locks());
        match self.rng.random_range(0..10) {
            _ if self.client.kind == Kind::Redis => vec![(lock, Mode::Exclusive)],
            0 => vec![(pool(), Mode::Permit { of: PERMITS })],
            1..3 => vec![(lock, Mode::Shared)],
            3 if locks() > 1 => {
                let other = (lock + 1) % locks();
                vec![(lock, Mode::Exclusive), (other, Mode::Exclusive)]
            }
            _ => vec![(lock, Mode::Exclusive)],
        }
    }

    /// Claims locks, changes the data and releases. Returns false if the claim was not granted.
    async fn claim_once(&mut self, requested_locks: &[(usize, Mode)], id: &str) -> bool {
        let requested_at = now_ms();
        let Granted {
            tokens,
            granted_at,
            safe_until,
        } = match self.client.take(id, requested_locks).await {
            Ok(granted) => granted,
            Err(why) => {
                let unknown = u64::from(why == NotGranted::NoResponse);
                self.record.unknown.fetch_add(unknown, Ordering::Relaxed);
                self.client.release(id, requested_locks).await;
                return false;
            }
        };
        self.record.count_grant(self.client.kind);
        let held: Vec<_> = requested_locks.iter().copied().zip(tokens).collect();
        let read = held.iter().map(|((lock, mode), token)| {
            let alone = *mode == Mode::Exclusive;
            alone.then(|| self.record.at(*lock, |_, guarded| guarded.read(*token)))
        });
        let read: Vec<_> = read.collect();
        let work = if self.rng.random_ratio(1, PAUSE_ONE_IN) {
            PAUSE
        } else {
            Duration::from_millis(self.rng.random_range(0..WORK_MS))
        };
        tokio::time::sleep(work).await;
        for (((lock, mode), token), read) in held.into_iter().zip(read) {
            self.record.at(lock, |grants, guarded| {
                if let Some(read) = read {
                    guarded.write(token, read);
                }
                let held_until = safe_until.min(now_ms());
                grants.push(Grant {
                    mode,
                    token,
                    requested_at,
                    granted_at,
                    held_until,
                });
            });
        }
        self.client.release(id, requested_locks).await;
        true
    }
}
