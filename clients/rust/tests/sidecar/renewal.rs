//! Renewals go on while the app's runtime is blocked, and end with the lock or the runtime.

use std::future::{pending, Future};
use std::pin::pin;
use std::thread;
use std::time::{Duration, Instant};

use sidelock_client::{Client, Lock, Request};
use tokio::runtime::{Builder, Runtime};
use tokio::time::{sleep, timeout};

use crate::release::is_ready;
use crate::server::Server;

const LEASE: Duration = Duration::from_secs(3);
const HOUR: Duration = Duration::from_secs(3_600);
const PATIENCE: Duration = Duration::from_secs(60);

pub fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().expect("a runtime")
}

/// Blocks the caller's runtime while the future runs in another one.
fn elsewhere<T: Send>(future: impl Future<Output = T> + Send) -> T {
    thread::scope(|scope| scope.spawn(|| runtime().block_on(future)).join().expect("no panic"))
}

/// Blocks until the lock `a` is free, and returns the token of its next holder.
fn take_over(client: &Client) -> u64 {
    elsewhere(client.with_lock(Request::new("a").wait(PATIENCE), |lock| async move { lock.token() })).expect("the lock")
}

/// Blocks for longer than the first lease.
fn outlast_lease(client: &Client, lock: &Lock) {
    let first_deadline = lock.deadline();
    let refusal = elsewhere(client.lock(Request::new("a").wait(LEASE * 3 / 2))).expect_err("the lock is held");
    assert_eq!(refusal.code, "wait-timeout");
    assert!(Instant::now() > first_deadline);
    assert_eq!(lock.check(), Ok(()));
}

#[tokio::test]
async fn a_block_that_blocks_its_runtime_keeps_the_lock() {
    let server = Server::start();
    let client = &server.client();
    let block = client.with_lock(Request::new("a").ttl(LEASE), |lock| async move {
        outlast_lease(client, &lock);
        assert!(!is_ready(lock.lost()).await);
    });
    block.await.unwrap();
}

#[tokio::test]
async fn a_blocked_runtime_sees_a_release_by_another_process() {
    let server = Server::start();
    let client = server.client();
    let lock = client.lock(Request::new("a").ttl(HOUR)).await.unwrap();
    elsewhere(client.release(lock.claim_id())).unwrap();
    assert_eq!(elsewhere(lock.lost()).reason.as_deref(), Some("released"));
}

#[tokio::test]
async fn a_campaign_whose_grant_expires_unread_claims_again() {
    let server = Server::start();
    let client = server.client();
    let (first, election) = (client.lock("a").await.unwrap(), client.election("a"));
    let mut campaign = pin!(election.campaign_with("me", |request| request.ttl(LEASE)));
    while client.read("a").await.unwrap().queue_length == 0 {
        assert!(timeout(Duration::from_millis(5), campaign.as_mut()).await.is_err());
    }
    first.release().await.unwrap();
    let token_between = take_over(&client);
    let lock = campaign.await.unwrap();
    assert!(lock.check().is_ok() && lock.token() > token_between);
    election.resign().await.unwrap();
    assert_eq!(lock.lost().await.reason.as_deref(), Some("resigned"));
    assert_eq!(election.leader().await.unwrap(), None);
}

#[tokio::test]
async fn a_dropped_lock_ends_although_its_runtime_is_blocked() {
    let server = Server::start();
    let client = server.client();
    let token = client.lock(Request::new("a").ttl(LEASE)).await.unwrap().token();
    assert!(take_over(&client) > token);
}

#[test]
fn a_shutdown_of_the_runtime_frees_a_lock_that_outlives_it() {
    let server = Server::start();
    let client = server.client();
    let lock = runtime().block_on(client.lock(Request::new("a").ttl(HOUR))).unwrap();
    assert!(take_over(&client) > lock.token());
    assert_eq!(lock.check().unwrap_err().reason.as_deref(), Some("stream-closed"));
}

#[tokio::test]
async fn a_paused_clock_neither_ends_a_lock_nor_stops_its_renewals() {
    let server = Server::start();
    let client = &server.client();
    let block = client.with_lock(Request::new("a").ttl(LEASE), |lock| async move {
        tokio::time::pause();
        sleep(HOUR).await;
        outlast_lease(client, &lock);
        tokio::time::resume();
    });
    block.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn locks_are_taken_awaited_and_released_under_a_paused_clock() {
    let server = Server::start();
    let (client, began) = (&server.client(), tokio::time::Instant::now());
    let block = client.with_lock(Request::new("a").ttl(LEASE), |lock| async move {
        sleep(HOUR).await;
        let refusal = client.lock(Request::new("a").wait(LEASE * 3 / 2)).await.unwrap_err();
        assert_eq!(refusal.code, "wait-timeout");
        lock.check()
    });
    block.await.unwrap().unwrap();
    assert_eq!(client.read("a").await.unwrap().state, "free");
    // Only the crate's timer can report the loss of a durable lock.
    let durable = client.lock(Request::new("a").durable().ttl(Duration::from_secs(1))).await.unwrap();
    assert_eq!(durable.lost().await.reason.as_deref(), Some("deadline-passed"));
    assert!(began.elapsed() < HOUR + Duration::from_secs(1), "the crate's timers have moved the app's clock");
}

#[tokio::test]
async fn the_longest_hold_ends_a_block_that_hangs() {
    let server = Server::start();
    let client = server.client();
    let block = client.with_lock(Request::new("a").ttl(HOUR).max_hold(LEASE), |_| pending::<()>());
    let loss = timeout(PATIENCE, block).await.unwrap().unwrap_err();
    assert!(matches!(loss.reason.as_deref(), Some("max-hold" | "deadline-passed")), "{loss}");
    assert!(take_over(&client) > 0);
}
