//! More waiting calls than the process has files.

use std::fs::{self, File};
use std::process::Command;
use std::time::Duration;

use sidelock_client::testing::TestServer;
use sidelock_client::{Client, LockError, Request, FOREVER};
use tokio::task::JoinSet;
use tokio::time::sleep;

const FILES_MAX: u64 = 160;
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const SERVER_VARIABLE: &str = "SERVER_OF_PARENT_TEST";

/// Runs the test again in a child with few files. Only the child gets a client.
async fn with_few_files(test: &str) -> Option<Client> {
    if let Ok(url) = std::env::var(SERVER_VARIABLE) {
        return Some(Client::new().url(url));
    }
    let server = TestServer::start().await;
    let script = format!("ulimit -n {FILES_MAX} && exec timeout 300 \"$0\" --exact waiters::{test}");
    let mut child = Command::new("sh");
    child.args(["-c", &script]).arg(std::env::current_exe().unwrap()).env(SERVER_VARIABLE, server.url());
    let output = child.output().unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("ok. 1 passed"), "{output:?}");
    assert!(!String::from_utf8_lossy(&output.stderr).contains("limit on open files is reached"), "{output:?}");
    None
}

fn endless(name: &str) -> Request {
    Request::new(name).wait(FOREVER)
}

fn start_waiters(client: &Client, request: &Request) -> JoinSet<Result<(), LockError>> {
    (0..FILES_MAX).map(|_| client.with_lock(request.clone(), |_| async {})).collect()
}

async fn await_queue(client: &Client, length: u64) {
    while client.read("busy").await.unwrap().queue_length != length {
        sleep(POLL_INTERVAL).await;
    }
}

async fn assert_queues_in_process(client: &Client, name: &str) {
    let error = client.lock(Request::new(name).wait(POLL_INTERVAL)).await.unwrap_err();
    assert!(error.code == "wait-timeout" && error.detail.contains("open files"), "{error}");
}

#[tokio::test]
async fn waiters_of_one_lock_delay_no_other() {
    let Some(client) = with_few_files("waiters_of_one_lock_delay_no_other").await else { return };
    let held = client.lock(endless("busy")).await.unwrap();
    let mut cancelled = start_waiters(&client, &endless("busy"));
    await_queue(&client, FILES_MAX / 2).await;
    assert_queues_in_process(&client, "busy").await;
    client.with_lock(endless("other"), |_| async {}).await.unwrap();

    let waiters = start_waiters(&client, &endless("busy"));
    cancelled.shutdown().await;
    held.release().await.unwrap();
    waiters.join_all().await.into_iter().for_each(Result::unwrap);
}

#[tokio::test]
async fn only_a_nested_call_passes_the_hard_limit() {
    let Some(client) = &with_few_files("only_a_nested_call_passes_the_hard_limit").await else { return };
    let held = client.lock(endless("busy")).await.unwrap();
    let waiters = start_waiters(client, &endless("busy").priority(1));
    await_queue(client, FILES_MAX * 3 / 4).await;
    assert_queues_in_process(client, "other").await;
    client.with_lock("outer", |_| client.lock(endless("inner"))).await.unwrap().unwrap();
    held.release().await.unwrap();
    waiters.join_all().await.into_iter().for_each(Result::unwrap);
}

#[tokio::test]
async fn renewals_need_no_new_file() {
    let Some(client) = with_few_files("renewals_need_no_new_file").await else { return };
    let token_file = std::env::temp_dir().join(format!("sidelock-token-{}", std::process::id()));
    fs::write(&token_file, "secret").unwrap();
    let client = client.token_file(&token_file);
    let held = client.lock(endless("a")).await.unwrap();
    let await_renewal = async || {
        let before = held.deadline();
        while held.deadline() == before {
            held.check().unwrap();
            sleep(POLL_INTERVAL).await;
        }
    };
    await_renewal().await;
    let _all_files: Vec<File> = std::iter::from_fn(|| File::open("/dev/null").ok()).collect();
    await_renewal().await;

    // The first call takes the only idle connection.
    let error = tokio::try_join!(client.lock(endless("a")), client.read("a")).unwrap_err();
    assert!(error.detail.contains("limit on open files") && !error.detail.contains("start"), "{error}");
    fs::remove_file(token_file).unwrap();
}
