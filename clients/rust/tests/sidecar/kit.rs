//! The test kit.

use std::future::Future;
use std::pin::pin;
use std::process::Command;
use std::task::{Context, Poll, Waker};

use sidelock_client::testing::{FakeLock, TestServer};
use sidelock_client::{Client, LockError, Mode, Request};

use crate::server::Server;

const NAME: &str = "a/b c";

#[tokio::test(start_paused = true)]
async fn calls_work_for_every_kind_of_claim() {
    let (app, plain) = (Client::new(), || Request::new(NAME));
    let semaphore = plain().field("mode", "semaphore").field("limit", 2);
    for request in [plain(), plain().durable(), plain().mode(Mode::Shared), semaphore] {
        let server = TestServer::start().await;
        let other = server.hold(NAME).await;
        assert_eq!(app.lock(request.clone()).await.unwrap_err().code, "lock-held");
        other.release().await.unwrap();

        server.begin_outage().await;
        assert_eq!(app.lock(request.clone()).await.unwrap_err().code, "no-quorum");
        server.end_outage().await;

        let lock = app.lock(request).await.unwrap();
        server.lose(NAME).await;
        assert_eq!(lock.check(), Err(LockError::lost("broken")));
        server.assert_nothing_held().await;
        server.begin_outage().await; // must not spoil the next test
    }
}

#[test]
fn parallel_tests_take_turns_at_a_shared_server() {
    let server = Server::start();
    let mut tests = Command::new(std::env::current_exe().unwrap());
    tests.env("SIDELOCK_TEST_URL", &server.url).env("SIDELOCK_BIN", "/no/such/program");
    let output = tests.args(["--test-threads=4", "shop::", "kit::calls_work"]).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("ok. 4 passed"), "{output:?}");
}

#[tokio::test]
#[should_panic(expected = "the app still holds a/b c")]
async fn lock_that_is_still_held_fails_the_test() {
    let server = TestServer::start().await;
    let _lock = server.client().lock(NAME).await.unwrap();
    server.assert_nothing_held().await;
}

#[tokio::test]
async fn client_without_an_address_needs_exactly_one_server() {
    let election = Client::new().election(NAME);
    let mut observer = election.observe();
    let server = TestServer::start().await;
    let lead = election.campaign("me").await.unwrap();
    assert_eq!(observer.next().await.unwrap().unwrap().token, lead.token());
    server.lose(NAME).await;
    assert_eq!(lead.check(), Err(LockError::lost("broken")));
    let second = TestServer::start().await;
    assert!(election.leader().await.unwrap_err().detail.contains("several test servers"));
    drop((server, second));
    assert!(election.leader().await.unwrap_err().detail.contains("no test server"));
}

#[test]
fn fake_lock_needs_no_server_and_no_runtime() {
    let context = &mut Context::from_waker(Waker::noop());
    let (_, lock) = FakeLock::new([("a", 7)]);
    assert_eq!(lock.token(), 7);
    assert_eq!(pin!(lock.renew(None)).poll(context), Poll::Ready(Ok(())));
    assert_eq!(pin!(lock.release()).poll(context), Poll::Ready(Ok(())));

    let (fake, lock) = FakeLock::new([("a", 7)]);
    let mut lost = pin!(lock.lost());
    assert!(lost.as_mut().poll(context).is_pending());
    fake.lose();
    assert_eq!(lost.poll(context), Poll::Ready(LockError::lost("broken")));
    assert_eq!(pin!(lock.release()).poll(context), Poll::Ready(Err(LockError::lost("broken"))));
}
