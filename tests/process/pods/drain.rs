//! A sidecar stops in order: after SIGTERM, a request to its API or `sidelock drain`.

use std::process::Stdio;
use std::time::Duration;

use reqwest::Method;
use rustix::process::Signal;
use serde_json::json;
use sidelock::platform::clock::{BootClock, Clock};
use sidelock_testkit::cluster::child::{TimedChild, TimedCommand};
use sidelock_testkit::cluster::test_cluster::TestCluster;
use sidelock_testkit::environment::clean_command;

async fn cluster_of_one() -> TestCluster {
    TestCluster::of(1).start().await
}

#[tokio::test]
async fn after_sigterm_a_sidecar_serves_its_holders_until_they_release() {
    let cluster = cluster_of_one().await;
    let mut pod = cluster.pod().start().await;
    let other = cluster.pod().start().await;
    pod.take("holder", "a").await;
    other.take("elsewhere", "b").await;
    let queued = json!({ "lock": "b", "queue": true, "ttl_ms": 60_000, "wait_ms": 60_000 });
    assert_eq!(pod.put("waiter", queued).await.status, 202);
    let mut waiter = pod.events("/v1/claims/waiter/events").await;
    let mut holder = pod.events("/v1/claims/holder/events").await;
    assert_eq!(holder.next().await.expect("its state").0, "granted");

    pod.signal(Signal::TERM);

    let ended = waiter.until("cancelled").await;
    assert_eq!(ended["reason"], "draining");
    assert_eq!(waiter.next().await, None, "nothing more can come");
    assert_eq!(holder.until("mode").await["reason"], "draining");
    let refused = pod.put("late", json!({ "lock": "c" })).await;
    assert_eq!(
        (refused.status, &refused.body["code"]),
        (503, &json!("draining"))
    );
    let ready = pod.get("/readyz").await;
    assert_eq!(
        (ready.status, &ready.body["code"]),
        (503, &json!("draining"))
    );
    assert_eq!(pod.get("/livez").await.status, 200);
    let renewed = pod
        .send(Method::POST, "/v1/claims/holder/renew", None)
        .await;
    assert_eq!(
        (renewed.status, &renewed.body["state"]),
        (200, &json!("granted"))
    );

    pod.release("holder").await;
    assert!(pod.wait_for_exit().await.success());
    // The sidecar has returned its locks and closed its session, so they are free at once.
    let taken = other.put("next", json!({ "lock": "a" })).await;
    assert_eq!(taken.status, 201, "{taken:?}");
}

#[tokio::test]
async fn a_sidecar_grants_locks_during_its_drain_delay() {
    let cluster = cluster_of_one().await;
    for ends_by_signal in [true, false] {
        let flags = ["--drain-delay", "1h"];
        let mut pod = cluster.pod().flags(&flags).start().await;
        pod.signal(Signal::TERM);
        pod.until_logged("SIGTERM received").await;
        pod.take("late", "a").await;
        assert_eq!(pod.get("/readyz").await.status, 200);

        match ends_by_signal {
            true => pod.signal(Signal::TERM),
            false => assert_eq!(pod.send(Method::POST, "/v1/drain", None).await.status, 202),
        }
        pod.until_logged("draining: no new claims").await;
        let refused = pod.put("too-late", json!({ "lock": "b" })).await;
        assert_eq!(refused.body["code"], "draining");
        pod.release("late").await;
        assert!(pod.wait_for_exit().await.success());
    }
}

#[tokio::test]
async fn the_drain_delay_ends_by_itself_and_does_not_apply_to_sigint() {
    let cluster = cluster_of_one().await;
    for (delay, signal, at_least_ms) in [("500ms", Signal::TERM, 500), ("1h", Signal::INT, 0)] {
        let flags = ["--drain-delay", delay];
        let mut pod = cluster.pod().flags(&flags).start().await;
        let signalled_at = BootClock.now();
        pod.signal(signal);
        assert!(pod.wait_for_exit().await.success());
        assert!(BootClock.now().since(signalled_at) >= Duration::from_millis(at_least_ms));
    }
}

#[tokio::test]
async fn a_minimum_hold_outlives_its_sidecar_and_the_leader() {
    let mut cluster = cluster_of_one().await;
    let has_version = async || {
        cluster.status(1).await?["table_version"]
            .as_u64()
            .filter(|it| *it > 0)
    };
    cluster.until("a table version", has_version).await;
    let other = cluster.pod().name_prefix("team/").start().await;
    let arguments = [
        "--name-prefix",
        "team/",
        "--drain-timeout",
        "1h",
        "--session-ttl",
        "3s",
    ];
    for (way, signal) in [("stop", Signal::TERM), ("kill", Signal::KILL)] {
        let mut pod = cluster.pod().flags(&arguments).start().await;
        for (kind, mut body) in [
            ("exclusive", json!({})),
            ("shared", json!({ "mode": "shared" })),
            ("durable", json!({ "durable": true })),
            ("short", json!({ "min_hold_ms": 600 })),
        ] {
            let id = format!("{way}-{kind}-0123456789abcdef");
            body["lock"] = json!(format!("{way}/{kind}"));
            body["min_hold_ms"] = body.get("min_hold_ms").cloned().unwrap_or(json!(3_600_000));
            assert_eq!(pod.put(&id, body).await.status, 201);
            pod.release(&id).await;
        }
        pod.take("until-the-end", &format!("{way}/session")).await;
        if signal == Signal::TERM {
            pod.release("until-the-end").await;
        }
        pod.signal(signal);
        assert_eq!(pod.wait_for_exit().await.success(), signal == Signal::TERM);
        for lock in ["session", "short"] {
            other
                .take(&format!("{way}-{lock}"), &format!("{way}/{lock}"))
                .await;
        }
    }
    assert!(cluster.stop(1).await);
    cluster.start_founders();
    for lock in [
        "stop/exclusive",
        "stop/shared",
        "stop/durable",
        "kill/exclusive",
        "kill/shared",
        "kill/durable",
    ] {
        let decided = async || {
            let answer = other
                .put(&rand::random::<u64>().to_string(), json!({ "lock": lock }))
                .await;
            (answer.status < 500).then_some(answer)
        };
        let refused = other.until("a decision", decided).await;
        assert_eq!(refused.body["code"], "lock-held", "{lock}: {refused:?}");
    }
}

#[tokio::test]
async fn a_sidecar_does_not_wait_for_an_app_that_has_ended() {
    let cluster = cluster_of_one().await;
    let state = tempfile::tempdir().expect("a temporary directory");
    let other = cluster.pod().start().await;
    let arguments = ["--drain-timeout", "1h", "--session-ttl", "3s"];
    let with_state = ["--state-dir", state.path().to_str().expect("UTF-8")];
    for (lock, more) in [("a", &[][..]), ("b", &with_state)] {
        let mut pod = cluster
            .pod()
            .flags(&[&arguments, more].concat())
            .start()
            .await;
        let asked = BootClock.now();
        let held = pod
            .put("left", json!({ "lock": lock, "ttl_ms": 3_600_000 }))
            .await;
        let safe_for = Duration::from_millis(held.body["safe_for_ms"].as_u64().expect("a grant"));
        pod.signal(Signal::TERM);
        other.take(lock, lock).await;
        assert!(BootClock.now().since(asked) >= safe_for);
        assert!(pod.wait_for_exit().await.success());
    }
}

#[tokio::test]
async fn without_claims_a_sidecar_returns_its_delegations_and_stops_at_once() {
    let cluster = cluster_of_one().await;
    let mut pod = cluster.pod().flags(&["--session-ttl", "60s"]).start().await;
    let other = cluster.pod().start().await;
    for id in ["one", "two", "three"] {
        pod.take(id, "delegated").await;
        pod.release(id).await;
    }
    let mut watcher = pod.events("/v1/locks/delegated/events").await;
    let begun = BootClock.now();
    pod.signal(Signal::TERM);
    assert!(pod.wait_for_exit().await.success());
    let took = BootClock.now().since(begun);
    // Far below the 2 s for requests under way, the 20 s for holders and the 60 s of the session.
    assert!(took < Duration::from_millis(1500), "{took:?}");
    while watcher.next().await.is_some() {}
    let taken = other.put("next", json!({ "lock": "delegated" })).await;
    assert_eq!(taken.status, 201, "{taken:?}");
}

#[tokio::test]
async fn a_holder_that_outlasts_the_drain_timeout_keeps_its_lock_until_the_session_expires() {
    let cluster = cluster_of_one().await;
    let arguments = ["--drain-timeout", "300ms", "--session-ttl", "5s"];
    let mut pod = cluster.pod().flags(&arguments).start().await;
    let other = cluster.pod().start().await;
    pod.take("stays", "a").await;
    let drain = pod.send(Method::POST, "/v1/drain", None).await;
    assert_eq!(
        (drain.status, &drain.body["claims_granted"]),
        (202, &json!(1))
    );
    assert!(drain.body["stops_in_ms"].as_u64().expect("a number") <= 300);
    assert!(pod.wait_for_exit().await.success());
    // The holder may still work under the lock, so the lock stays closed until the session has expired.
    let tried = other.put("try", json!({ "lock": "a" })).await;
    assert_eq!(
        (tried.status, &tried.body["code"]),
        (409, &json!("lock-held"))
    );
    other.take("waits", "a").await;
}

#[tokio::test]
async fn the_drain_command_shows_progress_and_returns_when_the_sidecar_has_stopped() {
    let cluster = cluster_of_one().await;
    let mut pod = cluster.pod().start().await;
    pod.take("holder", "a").await;
    let url = format!("unix:{}", pod.socket().display());
    let drain = |more: &[&str]| {
        let mut command = clean_command(env!("CARGO_BIN_EXE_sidelock"));
        command.args(["drain", "--url", &url]).args(more);
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        command.spawn().expect("it starts").output_in_time()
    };
    let begun = drain(&["--no-wait"]).expect("it ends");
    let message = String::from_utf8_lossy(&begun.stdout).into_owned();
    assert!(
        begun.status.success() && message.starts_with("draining: 1 holder"),
        "{message}"
    );
    pod.release("holder").await;
    assert!(pod.wait_for_exit().await.success());
    let gone = drain(&[]).expect("it ends");
    assert_eq!(gone.status.code(), Some(69), "{gone:?}");

    let mut pod = cluster.pod().start().await;
    let url = format!("unix:{}", pod.socket().display());
    let done = clean_command(env!("CARGO_BIN_EXE_sidelock"))
        .args(["drain", "--url", &url])
        .output_in_time()
        .expect("it runs");
    let message = String::from_utf8_lossy(&done.stdout).into_owned();
    assert!(
        done.status.success() && message.ends_with("drained\n"),
        "{message}"
    );
    assert!(pod.wait_for_exit().await.success());
}
