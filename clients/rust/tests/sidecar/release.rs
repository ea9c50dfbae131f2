//! A release from elsewhere stops the work before it frees the lock.

use std::future::{pending, Future};
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use sidelock_client::{Client, Lock, Request};
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::server::Server;

const HOUR: Duration = Duration::from_secs(3_600);

pub async fn is_ready(future: impl Future) -> bool {
    timeout(Duration::ZERO, future).await.is_ok()
}

async fn is_free(client: &Client, lock: &str) -> bool {
    client.read(lock).await.unwrap().state == "free"
}

/// A block whose work never returns. Nothing polls it after it has begun.
async fn begin_block(client: &Client, request: Request) -> (Pin<Box<impl Future<Output = String>>>, Arc<Lock>) {
    let (send, lock) = oneshot::channel();
    let block = client.with_lock(request, |lock| async {
        send.send(lock).unwrap();
        pending::<()>().await
    });
    let mut block = Box::pin(async { block.await.unwrap_err().reason.unwrap() });
    tokio::select! {
        reason = &mut block => panic!("{reason}"),
        lock = lock => (block, lock.unwrap()),
    }
}

#[tokio::test]
async fn a_release_frees_the_lock_of_a_block_that_is_not_polled() {
    let server = Server::start();
    let client = &server.client();
    let case = |durable: bool, by_id: bool| async move {
        let name = format!("durable {durable}, by id {by_id}");
        let (block, lock) = begin_block(client, Request::new(&name).ttl(HOUR).field("durable", durable)).await;
        let release = async {
            let began = Instant::now();
            if by_id { client.release(lock.claim_id()).await } else { lock.try_release().await }.unwrap();
            assert!(began.elapsed() >= Duration::from_secs(5), "{name}: the release has not waited");
        };
        let next = client.with_lock(Request::new(&name).wait(HOUR), |_| is_ready(lock.lost()));
        assert!(tokio::join!(next, release).0.unwrap(), "{name}: the work was not signalled");
        assert_eq!(block.await, "released", "{name}");
        assert!(is_free(client, &name).await, "{name}");
    };
    tokio::join!(case(false, false), case(false, true), case(true, false), case(true, true));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn work_that_blocks_until_its_release_returns_does_not_fail() {
    let server = Server::start();
    let client = server.client();
    for by_id in [false, true] {
        let other = client.clone();
        let block = client.with_lock("a", |lock| async move {
            let (send, released) = std::sync::mpsc::channel();
            tokio::spawn(async move {
                let release = if by_id { other.release(lock.claim_id()).await } else { lock.try_release().await };
                send.send((release, is_free(&other, "a").await)).unwrap();
            });
            released.recv().unwrap()
        });
        let (release, was_free) = block.await.unwrap();
        release.unwrap();
        assert!(was_free);
    }
}

#[tokio::test]
async fn an_outer_block_leaves_the_lock_to_an_inner_one_that_does_not_end() {
    let server = Server::start();
    let (client, request) = (&server.client(), Request::new("a").reentrant());
    #[expect(clippy::async_yields_async, reason = "the inner block must leave the outer one")]
    let outer = client.with_lock(request.clone(), |_| async { begin_block(client, request).await.0 });
    let inner = outer.await.unwrap();
    assert!(!is_free(client, "a").await);
    assert_eq!(inner.await, "released");
    client.lock(Request::new("a").wait(HOUR)).await.unwrap();
}

#[tokio::test]
async fn work_that_returns_at_the_signal_does_not_fail() {
    let server = Server::start();
    let client = server.client();
    let block = client.with_lock("a", |lock| async move {
        let lost = lock.lost();
        let mut release = tokio::spawn(async move { lock.try_release().await });
        tokio::select! {
            biased;
            _ = &mut release => panic!("the release has overtaken the work"),
            signal = lost => (signal, release),
        }
    });
    let (signal, release) = block.await.unwrap();
    assert_eq!((&*signal.code, signal.reason.as_deref()), ("claim-lost", Some("released")));
    release.await.unwrap().unwrap();
    assert!(is_free(&client, "a").await);
}

#[tokio::test]
async fn work_can_release_its_own_lock() {
    let server = Server::start();
    let client = &server.client();
    let block = client.with_lock("a", |lock| async move {
        lock.try_release().await.unwrap();
        is_free(client, "a").await && !is_ready(lock.lost()).await
    });
    assert!(block.await.unwrap());
}

#[tokio::test]
async fn a_block_that_leaves_no_clone_of_its_lock_behind_signals_nothing() {
    let server = Server::start();
    #[expect(clippy::async_yields_async, reason = "the future must outlive the block")]
    let lost = server.client().with_lock("a", |lock| async move { lock.lost() }).await.unwrap();
    assert!(!is_ready(lost).await);
}

#[tokio::test]
async fn only_a_release_by_another_task_is_signalled() {
    let server = Server::start();
    let client = server.client();
    let own = client.lock("own").await.unwrap();
    own.try_release().await.unwrap();
    assert!(!is_ready(own.lost()).await);

    let shared = Arc::new(client.lock("shared").await.unwrap());
    let lost = shared.lost();
    tokio::spawn(async move { shared.try_release().await }).await.unwrap().unwrap();
    assert!(is_ready(lost).await);
}

#[tokio::test]
async fn a_reentrant_block_does_not_outlive_the_outer_one() {
    let server = Server::start();
    let (client, request) = (&server.client(), Request::new("a").reentrant());
    #[expect(clippy::async_yields_async, reason = "the inner block must leave the outer one")]
    let outer = client.with_lock(request.clone(), |_| async { tokio::spawn(begin_block(client, request).await.0) });
    let inner = outer.await.unwrap();
    assert!(inner.is_finished(), "the work goes on without the lock");
    assert_eq!(inner.await.unwrap(), "released");
}
