//! Reads a lock once for all its event streams, and merges the changes of a hot lock.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::response::sse::Event;
use parking_lot::Mutex;
use tokio::sync::broadcast::{self, error::RecvError};
use tokio::time::sleep;

use crate::event_stream::json_event;
use sidelock_platform::clock::{BootClock, Clock};
use sidelock_queries::locks::GetLock;
use sidelock_table::claim::ClaimInfo;
use sidelock_table::id::{ClaimRef, LockName, Revision};
use sidelock_table::views::locks::LockView;
use sidelock_views::freshness::Freshness;
use sidelock_views::locks::LockBody;
use sidelock_views::problem::Problem;

/// How long one read waits for a change.
const POLL_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause before the next read if the last one could not wait.
const POLL_PAUSE: Duration = Duration::from_millis(500);
/// The average time between two changes of a feed: a base, more for each stream, and more for each claim in each event. Delivery
/// then takes about a hundredth of a CPU.
const INTERVAL_MIN: Duration = Duration::from_millis(50);
const INTERVAL_PER_STREAM: Duration = Duration::from_millis(3);
const INTERVAL_PER_CLAIM: Duration = Duration::from_micros(100);
const INTERVAL_MAX: Duration = Duration::from_secs(1);
/// A feed may be this far ahead of its pace, so a few quick changes are not delayed.
const BURST: Duration = Duration::from_secs(2);

pub(super) type FeedItem = Result<Arc<LockUpdate>, Problem>;

/// The locks that event streams follow. Clones share them.
#[derive(Clone, Default)]
pub struct LockFeeds(Arc<Mutex<BTreeMap<LockName, broadcast::Sender<FeedItem>>>>);

pub(super) struct Subscription(broadcast::Receiver<FeedItem>);

/// The result of one read.
pub(super) struct LockUpdate {
    lock: LockView,
    freshness: Freshness,
    state_hash: u64,
    event: OnceLock<Event>,
}

impl LockFeeds {
    /// The results of all reads from now on. The first subscriber of a lock provides `read`.
    pub(super) fn subscribe<F>(
        &self,
        name: &LockName,
        read: impl Fn(GetLock) -> F + Send + 'static,
    ) -> Subscription
    where
        F: Future<Output = FeedItem> + Send + 'static,
    {
        let mut senders = self.0.lock();
        if let Some(sender) = senders.get(name) {
            return Subscription(sender.subscribe());
        }
        // The channel keeps only the last result, and only until all streams have it.
        let (sender, receiver) = broadcast::channel(1);
        senders.insert(name.clone(), sender.clone());
        let (feeds, name) = (self.clone(), name.clone());
        tokio::spawn(async move {
            tokio::select! {
                () = feeds.remove_when_unused(&name, &sender) => {}
                () = publish_reads(&name, &sender, read) => {}
            }
        });
        Subscription(receiver)
    }

    async fn remove_when_unused(&self, name: &LockName, sender: &broadcast::Sender<FeedItem>) {
        loop {
            sender.closed().await;
            let mut senders = self.0.lock();
            if sender.receiver_count() == 0 {
                senders.remove(name);
                return;
            }
        }
    }
}

async fn publish_reads<F: Future<Output = FeedItem>>(
    name: &LockName,
    sender: &broadcast::Sender<FeedItem>,
    read: impl Fn(GetLock) -> F,
) {
    let (mut after, mut last_state, mut paced_until) = (None, None, BootClock.now());
    loop {
        let wait = after.map_or(Duration::ZERO, |_| POLL_TIMEOUT);
        let reading = read(GetLock {
            name: name.clone(),
            after,
            wait,
        });
        let item = reading.await;
        let pause = match &item {
            Err(_) => POLL_PAUSE,
            Ok(update) if Some(update.revision()) <= after => Duration::ZERO,
            // A lock that nobody uses has the revision of the whole table, which changes all the time.
            Ok(update) if last_state == Some(update.state_hash) => POLL_PAUSE,
            Ok(update) => {
                let now = BootClock.now();
                last_state = Some(update.state_hash);
                paced_until = paced_until.max(now) + update.interval(sender.receiver_count());
                paced_until.since(now + BURST)
            }
        };
        after = after.max(item.as_ref().ok().map(|it| it.revision()));
        // The last stream may just have ended.
        drop(sender.send(item));
        sleep(pause).await;
    }
}

impl Subscription {
    /// A slow stream skips results.
    pub(super) async fn next(&mut self) -> Option<FeedItem> {
        loop {
            match self.0.recv().await {
                Err(RecvError::Lagged(_)) => {}
                received => return received.ok(),
            }
        }
    }
}

impl LockUpdate {
    pub(super) fn new((lock, freshness): (LockView, Freshness)) -> Arc<Self> {
        Arc::new(Self {
            state_hash: state_hash(&lock),
            lock,
            freshness,
            event: OnceLock::new(),
        })
    }

    pub(super) fn revision(&self) -> Revision {
        self.lock.revision
    }

    pub(super) fn state_hash(&self) -> u64 {
        self.state_hash
    }

    pub(super) fn event(&self) -> Event {
        let encode = || {
            let body = LockBody::new(self.freshness.clone(), &self.lock);
            json_event(body.event_name(), &body).id(self.revision().0.to_string())
        };
        self.event.get_or_init(encode).clone()
    }

    fn interval(&self, streams: usize) -> Duration {
        let [streams, claims] = [streams, self.lock.holders.len() + self.lock.queue.len()]
            .map(|count| u32::try_from(count).unwrap_or(u32::MAX));
        let per_stream = INTERVAL_PER_STREAM + INTERVAL_PER_CLAIM * claims;
        (INTERVAL_MIN + per_stream * streams).min(INTERVAL_MAX)
    }
}

/// Leaves out the revision, and what never changes for a claim.
fn state_hash(lock: &LockView) -> u64 {
    let mut hasher = DefaultHasher::new();
    (lock.holders.len(), lock.waiter_count, lock.lock_delay_ms).hash(&mut hasher);
    for it in &lock.holders {
        claim_key(it.claim, &it.info).hash(&mut hasher);
        (it.mode, it.token.get(), it.break_requested, &it.value).hash(&mut hasher);
    }
    for it in &lock.queue {
        (claim_key(it.claim, &it.info), it.mode).hash(&mut hasher);
    }
    hasher.finish()
}

fn claim_key(claim: ClaimRef, info: &ClaimInfo) -> impl Hash {
    let names = (info.claim_id.as_str(), info.owner.stored());
    (claim.session.0, claim.seq.0, names, info.priority)
}

#[cfg(test)]
mod tests {
    use sidelock_table::claim::Mode;
    use sidelock_table::id::{ClaimId, OwnerId, Seq, SessionId};
    use sidelock_table::views::locks::WaiterView;

    use super::*;

    #[test]
    fn other_permits_or_another_owner_are_a_change_but_a_revision_is_not() {
        let hash = |permits, owner, revision| {
            let waiter = WaiterView {
                claim: ClaimRef {
                    session: SessionId(1),
                    seq: Seq(1),
                },
                info: ClaimInfo {
                    owner: OwnerId::parse(owner).unwrap(),
                    ..ClaimInfo::new(ClaimId::parse("c").unwrap())
                },
                identity: "pod".into(),
                mode: Mode::Semaphore { permits, limit: 3 },
            };
            state_hash(&LockView {
                name: LockName::parse("a").unwrap(),
                holders: Vec::new(),
                holder_count: 0,
                queue: vec![waiter],
                waiter_count: 1,
                lock_delay_ms: None,
                revision: Revision(revision),
            })
        };
        assert_eq!(hash(1, "one", 1), hash(1, "one", 2));
        assert_ne!(hash(1, "one", 1), hash(2, "one", 1));
        assert_ne!(hash(1, "one", 1), hash(1, "two", 1));
    }
}
