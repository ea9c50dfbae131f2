//! More waiting calls than the process has files.

use std::fs::{self, File};
use std::future::{poll_fn, Future};
use std::process::Command;
use std::task::Poll;
use std::time::Duration;

use sidelock_client::testing::TestServer;
use sidelock_client::Client;
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::outcomes::{await_queue, endless};

const FILES_MAX: u64 = 160;
const WAITERS: u64 = 3 * FILES_MAX;
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const SERVER_VARIABLE: &str = "SERVER_OF_PARENT_TEST";

/// Runs the test again in a child with few files. Only the child gets the URL of a server.
pub async fn in_child(test: &str) -> Option<String> {
    if let Ok(url) = std::env::var(SERVER_VARIABLE) {
        return Some(url);
    }
    let server = TestServer::start().await;
    let script = format!("ulimit -n {FILES_MAX} && exec timeout 300 \"$0\" --exact {test}");
    let mut child = Command::new("sh");
    child.args(["-c", &script]).arg(std::env::current_exe().unwrap()).env(SERVER_VARIABLE, server.url());
    let output = child.output().unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("ok. 1 passed"), "{output:?}");
    assert!(!String::from_utf8_lossy(&output.stderr).contains("limit on open files is reached"), "{output:?}");
    None
}

#[tokio::test]
async fn all_waiters_reach_the_sidecar_and_their_holder_gets_another_lock() {
    let test = "waiters::all_waiters_reach_the_sidecar_and_their_holder_gets_another_lock";
    let Some(url) = in_child(test).await else { return };
    let client = Client::new().url(url);
    let held = client.lock(endless("busy")).await.unwrap();
    let mut waiters = JoinSet::new();
    for task in 0..WAITERS {
        let inner = client.with_lock(endless("busy"), |_| async {});
        waiters.spawn(client.with_lock(endless(&format!("account/{task}")), |_| inner));
    }
    await_queue(&client, "busy", WAITERS).await;
    client.with_lock(endless("free"), |_| async {}).await.unwrap();
    held.release().await.unwrap();
    waiters.join_all().await.into_iter().for_each(|result| result.unwrap().unwrap());
}

#[tokio::test]
async fn dropping_all_waiters_clears_the_queue() {
    let Some(url) = in_child("waiters::dropping_all_waiters_clears_the_queue").await else { return };
    let client = Client::new().url(url);
    let held = client.lock(endless("busy")).await.unwrap();
    let mut waiters: JoinSet<_> = (0..WAITERS).map(|_| client.with_lock(endless("busy"), |_| async {})).collect();
    await_queue(&client, "busy", WAITERS).await;
    waiters.shutdown().await;
    await_queue(&client, "busy", 0).await;
    held.release().await.unwrap();
    client.lock("busy").await.unwrap();
}

#[tokio::test]
async fn calls_that_are_not_polled_delay_no_other() {
    let Some(url) = in_child("waiters::calls_that_are_not_polled_delay_no_other").await else { return };
    let client = Client::new().url(url);
    let _held = client.lock("busy").await.unwrap();
    let mut calls: Vec<_> = (0..WAITERS).map(|_| Box::pin(client.lock(endless("busy")))).collect();
    for call in &mut calls {
        assert!(poll_fn(|context| Poll::Ready(call.as_mut().poll(context))).await.is_pending());
    }
    client.lock("free").await.unwrap();
}

#[tokio::test]
async fn waiters_leave_a_slot_for_a_call_that_needs_no_other_task() {
    let Some(url) = in_child("waiters::waiters_leave_a_slot_for_a_call_that_needs_no_other_task").await else { return };
    let client = Client::new().url(url);
    let _held = client.lock(endless("busy")).await.unwrap();
    let mut waiters = JoinSet::new();
    for length in 1..=FILES_MAX / 4 {
        waiters.spawn(client.with_lock(endless("busy"), |_| async {}));
        await_queue(&client, "busy", length).await;
    }
    let tasks = || Handle::current().metrics().num_alive_tasks();
    let (before, mut call) = (tasks(), Box::pin(client.lock("free")));
    assert!(poll_fn(|context| Poll::Ready(call.as_mut().poll(context))).await.is_pending());
    assert_eq!(tasks(), before);
}

#[tokio::test]
async fn renewals_need_no_new_file() {
    let Some(url) = in_child("waiters::renewals_need_no_new_file").await else { return };
    let client = Client::new().url(url);
    let token_file = std::env::temp_dir().join(format!("sidelock-token-{}", std::process::id()));
    fs::write(&token_file, "secret").unwrap();
    let client = client.token_file(&token_file);
    let held = client.lock(endless("a")).await.unwrap();
    let _all_files: Vec<File> = std::iter::from_fn(|| File::open("/dev/null").ok()).collect();
    let before = held.deadline();
    while held.deadline() == before {
        held.check().unwrap();
        sleep(POLL_INTERVAL).await;
    }

    // The first call takes the only idle connection.
    let error = tokio::try_join!(client.lock(endless("a")), client.read("a")).unwrap_err();
    assert!(error.detail.contains("limit on open files") && !error.detail.contains("start"), "{error}");
    fs::remove_file(token_file).unwrap();
}
