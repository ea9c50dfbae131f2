//! How soon a Redis client that waits at another sidecar gets a released lock. It waits as Redisson does: it subscribes, and
//! tries again after a message.

use std::time::Duration;

use anyhow::Context;
use futures::StreamExt;
use sidelock::platform::clock::{BootClock, Clock};
use tokio::time::{sleep, timeout};

use super::bench::{Bench, Case};
use crate::measure::outcome::Outcome;
use crate::peers::sidelock::{Cluster, WITH_DELEGATIONS};

/// Before each measurement, so that both kinds start on an idle cluster.
const PAUSE: Duration = Duration::from_millis(10);
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(10);

type Connection = redis::aio::MultiplexedConnection;

pub async fn run(bench: &mut Bench) -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&bench.systems.binaries().sidelock).await?;
    let pods = cluster.pods(2, WITH_DELEGATIONS).await?;
    let first = redis::Client::open(pods[0].redis.as_str())?;
    let second = redis::Client::open(pods[1].redis.as_str())?;
    let config = redis::AsyncConnectionConfig::new().set_response_timeout(Some(MESSAGE_TIMEOUT));
    let mut holder = first
        .get_multiplexed_async_connection_with_config(&config)
        .await?;
    let mut waiter = second
        .get_multiplexed_async_connection_with_config(&config)
        .await?;
    let (mut uncontended, mut woken) = (Outcome::default(), Outcome::default());
    for number in 0..bench.by_form(10, 200, 1_000) {
        let lock = format!("waking/{number}");
        sleep(PAUSE).await;
        let began = BootClock.now();
        take(&mut holder, &lock).await?;
        uncontended.acquire.record(BootClock.now().since(began));

        let mut subscriber = second.get_async_pubsub().await?;
        subscriber
            .subscribe(format!("redisson_lock__channel:{{{lock}}}"))
            .await?;
        let mut messages = std::pin::pin!(subscriber.into_on_message());
        sleep(PAUSE).await;
        // The time includes the release, which is a log entry too.
        let began = BootClock.now();
        let wait = async {
            timeout(MESSAGE_TIMEOUT, messages.next())
                .await?
                .context("the subscription has ended")?;
            take(&mut waiter, &lock).await
        };
        tokio::try_join!(release(&mut holder, &lock), wait)?;
        woken.acquire.record(BootClock.now().since(began));
        release(&mut waiter, &lock).await?;
    }
    for (name, outcome) in [("uncontended", uncontended), ("released and woken", woken)] {
        let case = Case::new("redis-waking", name, 0.0);
        bench.record(case.by("sidelock-redis", 0).latencies(&outcome))?;
    }
    Ok(())
}

async fn take(connection: &mut Connection, lock: &str) -> anyhow::Result<()> {
    let set: Option<String> = redis::cmd("SET")
        .arg(&[lock, "holder", "NX", "EX", "60"])
        .query_async(connection)
        .await?;
    set.map(drop).context("a free lock was refused")
}

async fn release(connection: &mut Connection, lock: &str) -> anyhow::Result<()> {
    Ok(redis::cmd("DEL").arg(lock).exec_async(connection).await?)
}
