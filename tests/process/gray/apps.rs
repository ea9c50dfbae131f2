//! Healthy apps with light traffic. At each sidecar and for each kind of claim, one holds a lock and renews it, and one takes
//! free locks. Rivals try the held locks, and compete for one more. Further holders share one Redis connection.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use rand::seq::IndexedRandom;
use sidelock_testkit::sidecar::linearizability::{Grant, Mode};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::client::{Claim, Client, KINDS, Kind, LEASE_MS, Refusal, now_ms, unique};
use crate::shared_connection::{HOLDERS, Holder, SharedConnection};

/// Between two attempts to take a lock, and so the shortest pause that a run can report.
const ATTEMPT_EVERY: Duration = Duration::from_millis(250);
const RENEW_EVERY_MS: u64 = 1_000;
const RIVAL_LEASE_MS: u64 = 1_500;
/// A rival recalls a delegation. That should happen in the middle of the fault, not before it.
const RECALL_AFTER_MS: u64 = 10_000;

/// A sidecar and a kind of claim.
pub type Source = (String, Kind);

/// What the apps have seen. The times are those of [`now_ms`].
#[derive(Default)]
pub struct Record {
    /// The grants of each lock that several apps want.
    pub history: BTreeMap<String, Vec<Grant>>,
    /// When free locks were granted.
    pub grants: BTreeMap<Source, Vec<u64>>,
    /// Why free locks were not granted, with counts.
    pub refusals: BTreeMap<String, u64>,
    /// The locks that holders have got.
    pub held: Vec<String>,
    /// When and why a holder has lost its lock, for the first time.
    pub lost: BTreeMap<String, (u64, String)>,
    /// How many holders share one Redis connection.
    pub sharing: usize,
    /// How many of them have got their locks.
    pub shared_held: usize,
    /// The locks that they have lost, with the time and the cause, oldest first.
    pub shared_lost: Vec<(String, u64, String)>,
    /// The longest time for which the machine did not run the apps.
    pub stall_ms: u64,
}

#[derive(Clone, Default)]
pub struct Apps {
    record: Arc<Mutex<Record>>,
    stop: CancellationToken,
    /// The tasks that add to the history.
    tasks: TaskTracker,
}

impl Apps {
    pub fn start(clients: &[Client]) -> Self {
        let apps = Self::default();
        for client in clients {
            for kind in KINDS {
                let source = (client.sidecar.clone(), kind);
                apps.record().grants.insert(source, Vec::new());
                apps.tasks.spawn(apps.clone().hold(client.clone(), kind));
                tokio::spawn(apps.clone().take_free_locks(client.clone(), kind));
            }
            apps.tasks.spawn(apps.clone().compete(client.clone()));
        }
        tokio::spawn(apps.clone().measure_stalls());
        apps
    }

    /// Adds the holders that share one Redis connection to this sidecar.
    pub fn share_connection(&self, client: &Client) {
        self.record().sharing = HOLDERS;
        let connection = SharedConnection::open(client.redis);
        for number in 0..HOLDERS {
            let hold = self.clone().hold_shared(connection.clone(), number);
            self.tasks
                .spawn(self.stop.clone().run_until_cancelled_owned(hold));
        }
    }

    pub fn record(&self) -> MutexGuard<'_, Record> {
        self.record.lock()
    }

    /// Whether each kind of claim has been granted at each sidecar after this time.
    pub fn all_granted_since(&self, time: u64) -> bool {
        let record = self.record();
        record.grants.values().all(|it| it.last() > Some(&time))
    }

    pub fn all_hold(&self) -> bool {
        let record = self.record();
        record.held.len() == record.grants.len() && record.shared_held == record.sharing
    }

    pub async fn finish(self) -> Record {
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
        std::mem::take(&mut self.record())
    }

    /// Returns false if the apps must stop.
    async fn pause(&self, span: Duration) -> bool {
        self.stop.run_until_cancelled(sleep(span)).await.is_some()
    }

    /// Attempts overlap, so that one request that hangs does not count as a pause of all grants.
    async fn take_free_locks(self, client: Client, kind: Kind) {
        while self.pause(ATTEMPT_EVERY).await {
            let attempt = self.clone().take_free_lock(client.clone(), kind);
            match kind {
                Kind::Delegated => attempt.await,
                _ => drop(tokio::spawn(attempt)),
            }
        }
    }

    async fn take_free_lock(self, client: Client, kind: Kind) {
        let lock = match kind {
            Kind::Delegated => format!("own/{}", client.sidecar),
            _ => format!("once/{}", unique()),
        };
        match client.take(kind, &lock, LEASE_MS).await {
            Ok(claim) => {
                if let Some(times) = self
                    .record()
                    .grants
                    .get_mut(&(client.sidecar.clone(), kind))
                {
                    times.push(now_ms());
                }
                client.release(&claim).await;
            }
            Err(why) => *self.record().refusals.entry(why).or_default() += 1,
        }
    }

    async fn hold(self, client: Client, kind: Kind) {
        let lock = format!("held/{}/{kind:?}", client.sidecar);
        while self.pause(ATTEMPT_EVERY / 5).await {
            let Ok(mut claim) = client.take(kind, &lock, LEASE_MS).await else {
                continue;
            };
            let token = client.token(&claim).await;
            if kind == Kind::Delegated && !claim.is_local {
                self.release(&client, &claim, token).await;
                continue;
            }
            self.record().held.push(lock.clone());
            if let Err(why) = self.keep(&client, &mut claim).await {
                self.record().lost.insert(lock, (now_ms(), why));
            }
            return self.release(&client, &claim, token).await;
        }
    }

    async fn hold_shared(self, connection: SharedConnection, number: usize) {
        let refused = |why| *self.record().refusals.entry(why).or_default() += 1;
        let mut holder = Holder::take(connection, number, refused).await;
        self.record().shared_held += 1;
        let why = holder.keep().await;
        self.record().shared_lost.push((holder.lock, now_ms(), why));
    }

    /// Renews until the apps stop. The error says how the lock was lost.
    async fn keep(&self, client: &Client, claim: &mut Claim) -> Result<(), String> {
        let (mut sent_at, mut last_refusal) = (now_ms(), "none".to_owned());
        loop {
            let left = claim.safe_until.saturating_sub(now_ms());
            let due_in = (sent_at + RENEW_EVERY_MS).saturating_sub(now_ms());
            let pause = Duration::from_millis(due_in.min(left / 3).max(20));
            if !self.pause(pause).await {
                return Ok(());
            }
            sent_at = now_ms();
            let left = Duration::from_millis(claim.safe_until.saturating_sub(sent_at));
            match tokio::time::timeout(left, client.renew(claim)).await {
                Ok(Ok(deadline)) => claim.safe_until = claim.safe_until.max(deadline),
                Ok(Err(Refusal::Ended(why))) => return Err(format!("ended: {why}")),
                Ok(Err(Refusal::Other(why))) => last_refusal = why,
                Err(_) => {}
            }
            if now_ms() >= claim.safe_until {
                let waited = now_ms() - sent_at;
                return Err(format!(
                    "the safe deadline passed {waited} ms into a renewal; last refusal: {last_refusal}"
                ));
            }
        }
    }

    async fn compete(self, client: Client) {
        let recall_at = now_ms() + RECALL_AFTER_MS;
        while self.pause(ATTEMPT_EVERY).await {
            let mut locks = self.record().held.clone();
            locks.retain(|lock| now_ms() > recall_at || !lock.ends_with("Delegated"));
            let held = locks.choose(&mut rand::rng()).filter(|_| rand::random());
            let lock = held.map_or("contended", String::as_str).to_owned();
            let kind = KINDS[rand::random_range(0..KINDS.len())];
            let (apps, client) = (self.clone(), client.clone());
            self.tasks.spawn(async move {
                if let Ok(claim) = client.take(kind, &lock, RIVAL_LEASE_MS).await {
                    let token = client.token(&claim).await;
                    sleep(ATTEMPT_EVERY / 2).await;
                    apps.release(&client, &claim, token).await;
                }
            });
        }
    }

    async fn release(&self, client: &Client, claim: &Claim, token: Option<u64>) {
        let grant = token.map(|token| Grant {
            mode: Mode::Exclusive,
            token,
            requested_at: claim.requested_at,
            granted_at: claim.granted_at,
            held_until: claim.safe_until.min(now_ms()),
        });
        let lock = claim.lock.clone();
        self.record().history.entry(lock).or_default().extend(grant);
        client.release(claim).await;
    }

    async fn measure_stalls(self) {
        let mut before = now_ms();
        while self.pause(Duration::from_millis(50)).await {
            let late = (now_ms() - before).saturating_sub(50);
            before = now_ms();
            let mut record = self.record();
            record.stall_ms = record.stall_ms.max(late);
        }
    }
}
