//! Checks what the common scenario cannot: futures that run side by side, dropped futures, and several runtimes.

use std::time::Duration;

use sidelock_client::{Client, LockError, Request};
use tokio::sync::Barrier;
use tokio::time::{sleep, timeout};

const HOUR: Duration = Duration::from_secs(3_600);

fn request(lock: &str) -> Request {
    Request::new(format!("rust-futures/{lock}")).wait(Duration::from_secs(20)).ttl(HOUR)
}

async fn until_queued(client: &Client, lock: &str) {
    while client.read(&format!("rust-futures/{lock}")).await.expect("a lock").queue_length == 0 {
        sleep(Duration::from_millis(10)).await;
    }
}

/// One sibling holds `a` and the other waits for `b`, whose holder waits for `a`. With one owner, that would be a cycle.
async fn siblings_are_no_deadlock(client: &Client) -> Result<(), LockError> {
    let held = &Barrier::new(3);
    let siblings = client.with_lock(request("outer"), |_| async {
        let holder = client.with_lock(request("a"), |_| async {
            held.wait().await;
            until_queued(client, "a").await;
        });
        let waiter = async {
            held.wait().await;
            client.with_lock(request("b"), |_| async {}).await
        };
        tokio::try_join!(holder, waiter)
    });
    let other = client.with_lock(request("b"), |_| async {
        held.wait().await;
        until_queued(client, "b").await;
        client.with_lock(request("a"), |_| async {}).await
    });
    tokio::try_join!(async { siblings.await? }, async { other.await? }).map(drop)
}

async fn dropped_futures_leave_no_lock(client: &Client) -> Result<(), LockError> {
    for (millis, durable) in (0..20).zip([false, true].into_iter().cycle()) {
        let lock = client.lock(request("dropped").field("durable", durable));
        if let Ok(lock) = timeout(Duration::from_millis(millis / 2), lock).await {
            lock?.release().await?;
        }
        drop(client.lock(request("dropped")).await?);
    }
    Ok(())
}

async fn a_loss_ends_the_block(client: &Client) {
    let block = client.with_lock(request("lost"), |lock| async move {
        client.release(lock.claim_id()).await.expect("a release");
        sleep(Duration::from_secs(20)).await;
    });
    assert_eq!(block.await.expect_err("a loss").reason.as_deref(), Some("released"));
}

fn main() -> Result<(), LockError> {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let (client, idle) = (Client::new(), runtime());
    runtime().block_on(siblings_are_no_deadlock(&client))?;
    runtime().block_on(dropped_futures_leave_no_lock(&client))?;
    runtime().block_on(a_loss_ends_the_block(&client));
    let lock = idle.block_on(client.lock(request("moved")))?;
    println!("token {}", lock.token());
    runtime().block_on(lock.release())
}
