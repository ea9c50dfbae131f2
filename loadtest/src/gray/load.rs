//! The same load for each system: attempts on free locks, and holders that renew.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use async_trait::async_trait;
use serde_json::{Value, json};
use sidelock::platform::clock::{BootClock, Clock, Instant};
use sidelock_testkit::faults::cause::Cause;
use sidelock_testkit::faults::site::Site;
use tokio::sync::watch;
use tokio::task::{JoinSet, block_in_place};
use tokio::time::{sleep, timeout};

use crate::peers::process::{READY_WITHIN, wait_for};

pub const LEASE: Duration = Duration::from_secs(10);
/// Longer than the lease.
const FAULT: Duration = Duration::from_secs(12);
const ATTEMPT_EVERY: Duration = Duration::from_millis(50);
const RENEW_EVERY: Duration = Duration::from_secs(1);
const HOLDERS: usize = 4;

/// Numbers choose a lock, and the endpoint that gets a request.
#[async_trait]
pub trait LockService: Send + Sync + 'static {
    /// An index of the site's nodes.
    async fn leader(&self) -> Option<usize>;

    /// Takes a free lock, and returns what its release needs.
    async fn take(&self, attempt: usize) -> Option<String>;

    async fn release(&self, attempt: usize, held: &str);

    /// Takes a lock for [`LEASE`], and returns what its renewal needs.
    async fn hold(&self, holder: usize) -> Option<String>;

    /// For how long the lock is safe, from the start of the call. `None` without a clear answer.
    async fn renew(&self, holder: usize, held: &str, attempt: usize) -> Option<Renewal>;
}

pub enum Renewal {
    SafeFor(Duration),
    Ended,
}

pub async fn measure(service: impl LockService, mut site: Site) -> anyhow::Result<Value> {
    let service = Arc::new(service);
    wait_for("a grant", async || service.take(0).await.is_some()).await?;
    let mut holders = Vec::new();
    for holder in 0..HOLDERS {
        let held = service.hold(holder).await;
        let held = held.context("a free lock was refused")?;
        holders.push(tokio::spawn(renew_until_lost(
            service.clone(),
            holder,
            held,
        )));
    }
    let leader = service.leader().await.context("there is no leader")?;
    let (sender, mut grants) = watch::channel(vec![BootClock.now()]);
    tokio::spawn(take_free_locks(service, sender));

    block_in_place(|| site.inject(leader, FAULT).and_then(|()| site.heal()))?;
    let healed_at = BootClock.now();
    let resumed = grants.wait_for(|times| times.last() > Some(&healed_at));
    let resumed = timeout(READY_WITHIN, resumed).await;
    let times = resumed.context("grants did not resume")??.clone();
    // Time for a renewal to report a lease that has ended.
    sleep(RENEW_EVERY).await;
    for (cause, hits) in site.hits()? {
        // A system may have nothing to log.
        ensure!(
            hits > 0 || matches!(cause, Cause::FullLog(_)),
            "{cause:?} hit nothing"
        );
    }
    let pauses = times.windows(2).map(|pair| pair[1].since(pair[0]));
    Ok(json!({
        "longest_pause_ms": pauses.max().unwrap_or_default().as_secs_f64() * 1e3,
        "locks_lost": holders.iter().filter(|it| it.is_finished()).count(),
        "locks_held": HOLDERS,
    }))
}

/// Attempts overlap, because etcd answers a request that went to a lost leader only after seconds.
async fn take_free_locks(service: Arc<impl LockService>, grants: watch::Sender<Vec<Instant>>) {
    for attempt in 1..=usize::MAX {
        let (service, grants) = (service.clone(), grants.clone());
        tokio::spawn(timeout(LEASE, async move {
            if let Some(held) = service.take(attempt).await {
                grants.send_modify(|times| times.push(BootClock.now()));
                service.release(attempt, &held).await;
            }
        }));
        sleep(ATTEMPT_EVERY).await;
    }
}

/// Renewals overlap too, so that one endpoint that does not answer costs no lock.
async fn renew_until_lost(service: Arc<impl LockService>, holder: usize, held: String) {
    let mut deadline = BootClock.now() + LEASE;
    let mut ticks = tokio::time::interval(RENEW_EVERY);
    let mut renewals = JoinSet::<(Instant, Option<Renewal>)>::new();
    let mut attempt = holder;
    loop {
        tokio::select! {
            biased;
            Some(renewal) = renewals.join_next() => match renewal {
                Ok((sent_at, Some(Renewal::SafeFor(span)))) => deadline = deadline.max(sent_at + span),
                Ok((_, Some(Renewal::Ended))) => return,
                _ => {}
            },
            () = sleep(deadline.since(BootClock.now())) => return,
            _ = ticks.tick() => {
                attempt += 1;
                let (service, held, sent_at) = (service.clone(), held.clone(), BootClock.now());
                renewals.spawn(async move { (sent_at, service.renew(holder, &held, attempt).await) });
            }
        }
    }
}
