//! Sidecars that are killed and restarted. With a state directory their claims survive.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use reqwest::Method;
use rustix::process::Signal;
use serde_json::{Value, json};
use sidelock_testkit::cluster::pod::Pod;
use sidelock_testkit::cluster::test_cluster::TestCluster;

/// Long enough for a restart on a busy machine, short enough to wait for its end.
const TTL: &str = "6s";

struct Setup {
    cluster: TestCluster,
    dir: tempfile::TempDir,
    pod: Pod,
    other: Pod,
}

async fn setup() -> Setup {
    let cluster = TestCluster::of(1).start().await;
    let dir = tempfile::tempdir().expect("a temporary directory can be made");
    let state = dir.path().join("state");
    let arguments = ["--session-ttl", TTL, "--state-dir", path(&state)];
    let pod = cluster.pod().flags(&arguments).start().await;
    let other = cluster.pod().start().await;
    Setup {
        cluster,
        dir,
        pod,
        other,
    }
}

fn path(path: &Path) -> &str {
    path.to_str()
        .expect("temporary directories have plain names")
}

/// Waits until the state of a claim is none of `passing`, and returns the claim.
async fn settled(pod: &Pod, id: &str, passing: &[&str]) -> Value {
    pod.until("the state of the claim", async || {
        let path = format!("/v1/claims/{id}");
        let claim = pod.try_send(Method::GET, &path, None).await?.body;
        let state = claim["state"].as_str()?;
        (!passing.contains(&state)).then_some(claim)
    })
    .await
}

#[tokio::test]
async fn all_claims_of_a_full_memory_budget_survive_kill_9() {
    let setup = setup().await;
    let state = setup.dir.path().join("full");
    let arguments = [
        "--memory-budget",
        "2Mi",
        "--session-ttl",
        "1m",
        "--state-dir",
        path(&state),
    ];
    let mut pod = setup.cluster.pod().flags(&arguments).start().await;
    let mut tokens = Vec::new();
    let refused = loop {
        assert!(tokens.len() < 5_000, "the budget has no effect");
        let id = tokens.len().to_string();
        let body = json!({ "lock": id, "ttl_ms": 3_600_000, "value": "v".repeat(4_000) });
        let answer = pod.put(&id, body).await;
        match answer.status {
            201 => tokens.push(answer.body["token"].clone()),
            _ => break answer,
        }
    };
    assert_eq!(refused.status, 429, "{refused:?}");
    assert!(tokens.len() > 50, "{}", tokens.len());
    pod.kill();
    pod.restart();
    for (id, token) in tokens.iter().enumerate() {
        let claim = settled(&pod, &id.to_string(), &["jeopardy"]).await;
        assert_eq!(
            (&claim["state"], &claim["token"]),
            (&json!("granted"), token)
        );
    }
}

#[tokio::test]
async fn all_claims_survive_kill_9() {
    let mut setup = setup().await;
    let plain = setup.pod.take("plain", "a").await;
    // After its third use, the lock is delegated: the next claim is granted locally.
    for id in ["one", "two", "three"] {
        setup.pod.take(id, "delegated").await;
        setup.pod.release(id).await;
    }
    let local = setup.pod.take("local", "delegated").await;
    assert_eq!(local["local"], true);
    let held_elsewhere = setup.other.take("elsewhere", "b").await;
    let queued = json!({ "lock": "b", "queue": true, "ttl_ms": 60_000, "wait_ms": 60_000 });
    assert_eq!(setup.pod.put("waits", queued).await.status, 202);

    setup.pod.kill();
    setup.pod.restart();
    setup
        .pod
        .until_logged("continuing with the claims of an earlier process")
        .await;

    for (id, before) in [("plain", &plain), ("local", &local)] {
        let claim = settled(&setup.pod, id, &["jeopardy"]).await;
        assert_eq!(claim["state"], "granted", "{claim}");
        for field in ["claim_id", "token", "locks"] {
            assert_eq!(claim[field], before[field], "{claim}");
        }
        let left = |claim: &Value| claim["expires_in_ms"].as_u64().expect("it has a lease");
        assert!(
            left(&claim) < left(before),
            "the lease must continue: {claim}"
        );
    }
    for lock in ["a", "delegated"] {
        let tried = setup
            .other
            .put(&format!("try-{lock}"), json!({ "lock": lock }))
            .await;
        assert_eq!(tried.body["code"], "lock-held", "{tried:?}");
    }
    assert_eq!(settled(&setup.pod, "waits", &[]).await["state"], "queued");
    setup.other.release("elsewhere").await;
    let granted = settled(&setup.pod, "waits", &["queued"]).await;
    assert_eq!(granted["state"], "granted");
    assert!(granted["token"].as_u64() > held_elsewhere["token"].as_u64());
    for id in ["plain", "local", "waits"] {
        setup.pod.release(id).await;
    }
    let again = setup
        .pod
        .put("one", json!({ "lock": "delegated", "ttl_ms": 60_000 }))
        .await;
    assert_eq!(
        (again.status, &again.body["code"]),
        (410, &json!("claim-lost"))
    );
    setup.other.take("next", "delegated").await;
}

#[tokio::test]
async fn a_release_right_after_a_restart_is_sent_later() {
    let mut setup = setup().await;
    setup.pod.take("stays", "a").await;
    setup.pod.take("released", "b").await;
    let mut events = setup.pod.events("/v1/claims/stays/events").await;
    assert_eq!(events.next().await.expect("its state").0, "granted");
    setup.pod.kill();
    assert_eq!(events.next().await, None);
    setup.pod.restart();
    let gone = setup.pod.until("an answer", async || {
        setup
            .pod
            .try_send(Method::DELETE, "/v1/claims/released", None)
            .await
    });
    // 202: the cluster has not confirmed the session yet, and the release is sent later.
    assert!([202, 204].contains(&gone.await.status));
    setup.other.take("next", "b").await;
    assert_eq!(
        settled(&setup.pod, "stays", &["jeopardy"]).await["state"],
        "granted"
    );
}

#[tokio::test]
async fn after_the_session_expired_its_claims_are_reported_as_lost() {
    let mut setup = setup().await;
    setup.pod.take("gone", "a").await;
    setup.pod.kill();
    setup.other.take("next", "a").await;
    setup.pod.restart();
    let claim = settled(&setup.pod, "gone", &["jeopardy"]).await;
    assert_eq!(
        (&claim["state"], &claim["reason"]),
        (&json!("lost"), &json!("session-lost"))
    );
}

#[tokio::test]
async fn a_copied_state_directory_is_not_used() {
    let mut setup = setup().await;
    setup.pod.take("mine", "a").await;
    setup.pod.kill();
    let state = setup.dir.path().join("state");
    let copy = setup.dir.path().join("copy");
    std::fs::create_dir(&copy).expect("it is ours");
    for file in ["claims", "lock"] {
        std::fs::copy(state.join(file), copy.join(file)).expect("it is there");
    }
    // This is what restoring a backup does.
    std::fs::rename(&state, setup.dir.path().join("old")).expect("it is ours");
    std::fs::rename(&copy, &state).expect("it is ours");
    setup.pod.restart();
    let answer = setup.pod.until("an answer", async || {
        setup
            .pod
            .try_send(Method::GET, "/v1/claims/mine", None)
            .await
    });
    assert_eq!(answer.await.status, 404);
    setup.pod.until_logged("the state file is a copy").await;
}

#[tokio::test]
async fn two_processes_never_share_a_state_directory() {
    let setup = setup().await;
    setup.pod.take("mine", "a").await;
    let state = setup.dir.path().join("state");
    let second = setup.cluster.pod().state_dir(&state).start().await;
    assert_eq!(second.get("/v1/claims/mine").await.status, 404);
    second
        .until_logged("starting without a state directory")
        .await;
    assert_eq!(
        setup.pod.get("/v1/claims/mine").await.body["state"],
        "granted"
    );
}

/// Clean-up jobs for old files do this.
#[tokio::test]
async fn two_processes_never_share_a_state_directory_even_without_its_lock_file() {
    let setup = setup().await;
    setup.pod.take("mine", "a").await;
    let state = setup.dir.path().join("state");
    std::fs::remove_file(state.join("lock")).expect("it is there");
    let second = setup.cluster.pod().state_dir(&state).start().await;
    assert_eq!(second.get("/v1/claims/mine").await.status, 404);
    second
        .until_logged("starting without a state directory")
        .await;
    let held = setup.pod.get("/v1/claims/mine").await.body;
    assert_eq!(held["state"], "granted");
}

/// The directory contains the key of the session.
#[tokio::test]
async fn no_other_user_can_read_the_state_directory() {
    let cluster = TestCluster::of(1).start().await;
    let dir = tempfile::tempdir().expect("a temporary directory can be made");
    let state = dir.path().join("state");
    let lax = ["sh", "-c", "umask 0; exec \"$0\" \"$@\""];
    let pod = cluster
        .pod()
        .started_by(&lax)
        .state_dir(&state)
        .start()
        .await;
    pod.take("mine", "a").await;
    for path in [state.clone(), state.join("claims"), state.join("lock")] {
        let mode = std::fs::metadata(&path).expect("it is there").mode();
        assert_eq!(mode & 0o077, 0, "{}: {mode:o}", path.display());
    }
}

#[tokio::test]
async fn after_an_orderly_stop_the_state_directory_is_empty() {
    let mut setup = setup().await;
    setup.pod.take("mine", "a").await;
    setup.pod.release("mine").await;
    setup.pod.signal(Signal::TERM);
    assert!(setup.pod.wait_for_exit().await.success());
    assert!(!setup.dir.path().join("state/claims").exists());
    setup.pod.restart();
    let taken = setup.pod.until("a session", async || {
        let body = json!({ "lock": "a", "wait_ms": 2_000 });
        let answer = setup
            .pod
            .try_send(Method::PUT, "/v1/claims/mine", Some(body))
            .await?;
        (answer.status == 201).then_some(answer)
    });
    tokio::time::timeout(Duration::from_secs(20), taken)
        .await
        .expect("the id is as good as new");
}

/// The Kubernetes webhook of 0.2.0 gives a sidecar 1 MiB of memory for this directory.
#[tokio::test]
async fn the_state_directory_stays_small() {
    const PAIRS: u32 = 3_000;
    let mut setup = setup().await;
    let held = setup.pod.take("holds-on", "a").await;
    let file = setup.dir.path().join("state/claims");
    let mut largest = 0;
    for number in 0..PAIRS {
        let id = format!("number-{number}");
        setup.pod.take(&id, "busy").await;
        setup.pod.release(&id).await;
        largest = largest.max(std::fs::metadata(&file).expect("the file").len());
    }
    // While the file is replaced, a new one of at most half the size exists, too.
    let is_in_memory =
        sidelock::sidecar::recovery::state_dir::StateDir::is_in_memory(setup.dir.path());
    let bytes_max = if is_in_memory { 3 << 20 } else { 512 << 10 };
    assert!(largest < bytes_max, "{largest} bytes");
    setup.pod.kill();
    setup.pod.restart();
    let claim = settled(&setup.pod, "holds-on", &["jeopardy"]).await;
    assert_eq!(
        (&claim["state"], &claim["token"]),
        (&json!("granted"), &held["token"])
    );
    let last = format!("number-{}", PAIRS - 1);
    assert_eq!(settled(&setup.pod, &last, &[]).await["state"], "released");
}
