//! The test kit.

use std::future::Future;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::pin::pin;
use std::process::Command;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use sidelock_client::testing::{FakeLock, TestServer};
use sidelock_client::{Client, LockError, Mode, Request};
use tokio::time::timeout;

use crate::server::Server;

const NAME: &str = "a/b c";
const LONG: Duration = Duration::from_secs(60);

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

#[tokio::test]
async fn end_of_a_test_ends_its_locks_and_waits() {
    let server = TestServer::start().await;
    let client = server.client();
    let locks = [client.lock(NAME).await.unwrap(), client.lock(Request::new("b").durable()).await.unwrap()];
    let waiter = tokio::spawn(async { Client::new().election(NAME).campaign("me").await });
    while client.read(NAME).await.unwrap().queue_length == 0 {}
    drop(server);
    for lock in locks {
        assert_eq!(lock.check(), Err(LockError::lost("broken")));
    }
    assert_eq!(timeout(LONG, waiter).await.unwrap().unwrap().unwrap_err().code, "draining");
    let late = timeout(LONG, client.election(NAME).campaign("late")).await.unwrap();
    assert_eq!(late.unwrap_err().code, "sidecar-unreachable");
}

/// Runs in a process of its own, because parallel tests share the environment.
#[tokio::test]
async fn address_that_the_test_sets_counts_unless_it_is_its_server() {
    if std::env::var_os("IS_ALONE").is_none() {
        let mut test = Command::new(std::env::current_exe().unwrap());
        let output = test.env("IS_ALONE", "1").arg("kit::address_that_the_test_sets").output().unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains("ok. 1 passed"), "{output:?}");
        return;
    }
    let mut app = None;
    for name in ["first", "second"] {
        let server = TestServer::start().await;
        std::env::set_var("SIDELOCK_URL", server.url());
        server.hold(name).await;
        assert_eq!(app.get_or_insert_with(Client::new).lock(name).await.unwrap_err().code, "lock-held");
        std::env::set_var("SIDELOCK_URL", format!("unix:/no/proxy/{name}"));
        assert!(Client::new().read(name).await.unwrap_err().detail.contains("/no/proxy"));
    }
}

#[tokio::test]
async fn refusal_of_a_proxy_ends_a_wait() {
    for rest in ["Content-Length: 0", "Transfer-Encoding: chunked\r\n\r\n0"] {
        let proxy = TcpListener::bind("127.0.0.1:0").unwrap();
        let election = Client::new().url(format!("http://{}", proxy.local_addr().unwrap())).election(NAME);
        std::thread::spawn(move || {
            for status in [503, 403] {
                let (mut socket, _) = proxy.accept().unwrap();
                BufReader::new(&socket).lines().map_while(Result::ok).find(String::is_empty);
                socket.write_all(format!("HTTP/1.1 {status} No\r\n{rest}\r\n\r\n").as_bytes()).unwrap();
            }
        });
        assert!(timeout(LONG, election.campaign("me")).await.unwrap().unwrap_err().detail.contains("403 No"));
    }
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

#[tokio::test]
async fn lose_returns_when_the_block_has_dropped_its_work() {
    let server = TestServer::start().await;
    let (working, mut work) = tokio::sync::mpsc::unbounded_channel();
    // Only the kit reports the loss of a durable lock at once.
    let request = Request::new("a").durable().ttl(Duration::from_secs(3600));
    tokio::spawn(server.client().with_lock(request, |_| async move {
        working.send(()).unwrap();
        working.closed().await;
    }));
    work.recv().await.unwrap();
    server.lose("a").await;
    assert!(work.is_closed());
}
