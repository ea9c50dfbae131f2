//! Many commands on one connection, sent without waiting for replies.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use serde_json::{Value, json};
use sidelock::platform::clock::BootClock;
use sidelock::platform::memory_budget::{MemoryBudget, MemoryUse};
use sidelock::sidecar::fleet::router::FleetSidecar;
use sidelock::sidecar::service::Sidecar;
use sidelock_testkit::cluster::wait::{in_time, until};
use sidelock_testkit::retries::report_retry;

use crate::redis::{Client, Redis, Setup, encode};
use crate::support::{Cluster, Served};

impl Client {
    /// Sends commands that are separated by `;` in one write. Returns their number.
    async fn send_all(&mut self, commands: &str) -> usize {
        let requests = commands.split_terminator(';');
        let requests: Vec<_> = requests
            .map(|it| encode(&it.split_whitespace().collect::<Vec<_>>()))
            .collect();
        self.send(requests.concat().as_bytes()).await;
        requests.len()
    }

    async fn pipeline(&mut self, commands: &str) -> Vec<Value> {
        let mut replies = Vec::new();
        for _ in 0..self.send_all(commands).await {
            replies.push(self.reply().await);
        }
        replies
    }
}

/// The commands so many times, with the number in place of `#`.
fn repeated(count: usize, commands: &str) -> String {
    let numbered = (0..count).map(|number| commands.replace('#', &number.to_string()));
    numbered.collect()
}

async fn log_entries(cluster: &Cluster) -> f64 {
    let index = cluster.core.metric(1, "sidelock_raft_last_index").await;
    index.expect("the node reports it")
}

#[tokio::test]
async fn commands_on_different_keys_share_commits() {
    let setup = Setup::start().await;
    let mut client = setup.one.client().await;
    client.take("first").await;
    let before = log_entries(&setup.cluster).await;
    for (commands, reply) in [
        ("SET k# v NX PX 600000;", json!("OK")),
        ("PEXPIRE k# 600000;", json!(1)),
        ("DELIFEQ k# v;", json!(1)),
    ] {
        let replies = client.pipeline(&repeated(100, commands)).await;
        assert_eq!(replies, vec![reply; 100]);
    }
    let entries = log_entries(&setup.cluster).await - before;
    assert!(entries < 150.0, "{entries} entries for 300 commands");
}

#[tokio::test]
async fn tries_for_a_held_lock_share_a_commit() {
    let setup = Setup::start().await;
    setup.two.client().await.run("SET hot v PX 600000").await;
    let mut client = setup.one.client().await;
    client.take("first").await;
    let before = log_entries(&setup.cluster).await;
    let replies = client.pipeline(&repeated(200, "SET hot v# NX;")).await;
    assert_eq!(replies, vec![Value::Null; 200]);
    let entries = log_entries(&setup.cluster).await - before;
    assert!(entries < 100.0, "{entries} entries for 200 tries");
}

#[tokio::test]
async fn takes_and_releases_of_different_keys_keep_their_order() {
    let setup = Setup::start().await;
    let mut client = setup.one.client().await;
    client.pipeline(&repeated(20, "SET old# v NX;")).await;
    client
        .pipeline(&repeated(20, "SET new# v NX; DEL old#;"))
        .await;
    let path = "/v1/history?limit=1000&consistency=linearizable";
    let (_, history) = setup.cluster.core.get(1, path).await.unwrap();
    let records = history["items"].as_array().unwrap().iter();
    let locks: Vec<_> = records
        .map(|it| it["locks"][0]["name"].as_str().unwrap())
        .collect();
    let expected = repeated(20, "old# ") + &repeated(20, "new# old# ");
    assert_eq!(locks.join(" "), expected.trim_end());
}

#[tokio::test]
async fn each_command_sees_the_state_of_the_connection_at_its_place() {
    let setup = Setup::start().await;
    let mut client = setup.one.client().await;
    let commands =
        "SET a 0; SELECT 1; SET a 1; MULTI; SELECT 0; GET a; EXEC; GET a; KEYS a*; SET ab 0;
        WATCH a; DEL a; MULTI; SELECT 1; EXEC; GET a; SET lock:x 0; BLPOP lock-signal:x 0.01; QUIT";
    let expected = json!([
        "OK",
        "OK",
        "OK",
        "OK",
        "QUEUED",
        "QUEUED",
        ["OK", "0"],
        "0",
        ["a"],
        "OK",
        "OK",
        1,
        "OK",
        "QUEUED",
        null,
        null,
        "OK",
        null,
        "OK"
    ]);
    assert_eq!(json!(client.pipeline(commands).await), expected);
    assert_eq!(client.rest().await, "");

    let mut client = setup.one.client().await;
    client.send_all("GET none; HELLO 3; GET none; QUIT").await;
    let replies = client.rest().await;
    let has_both = replies.starts_with("$-1\r\n%") && replies.ends_with("_\r\n+OK\r\n");
    assert!(has_both, "{replies:?}");
}

#[tokio::test]
async fn a_renewal_does_not_wait_for_the_delegation_of_a_dead_sidecar() {
    let setup = Setup::start().await;
    let core = &setup.cluster.core;
    let (dead, proxy) = core
        .patient_sidecar_behind_proxy(Duration::from_mins(2))
        .await;
    let api = Served::start(dead).await;
    until("a delegation", async || {
        let claim = api
            .send("POST", "/v1/claims", r#"{"lock": "delegated"}"#)
            .await
            .json();
        let path = format!("/v1/claims/{}", claim["claim_id"].as_str()?);
        api.send("DELETE", &path, "").await;
        (claim["local"] == true).then_some(())
    })
    .await;
    proxy.cut();

    let (mut client, mut observer) = (setup.one.client().await, setup.two.client().await);
    // The leader waits a second for the dead sidecar. A stalled test can miss that second, and tries again.
    in_time(async {
        loop {
            assert_eq!(client.run("SET mine v PX 600000").await, "OK");
            client
                .send_all("SET delegated v NX; PEXPIRE mine 6000000")
                .await;
            while observer.run("PTTL mine").await.as_i64() <= Some(600_000) {}
            let early_reply = client.reply().now_or_never();
            let was_waiting = early_reply.is_none();
            if was_waiting {
                assert_eq!(client.reply().await, Value::Null);
            }
            assert_eq!(client.reply().await, 1);
            if was_waiting {
                return;
            }
            report_retry("the first command no longer waited");
        }
    })
    .await;
}

#[tokio::test]
async fn a_key_whose_reply_is_lost_stays_for_a_client_that_has_found_its_value() {
    let setup = Setup::start().await;
    let core = &setup.cluster.core;
    let (sidecar, proxy) = core
        .patient_sidecar_behind_proxy(Duration::from_mins(2))
        .await;
    let first = Redis::start(sidecar, None).await;
    let (mut client, mut standby) = (first.client().await, setup.two.client().await);
    client.take("first").await;
    proxy.hold_replies();
    let reply = client.run("SET job mine NX PX 600000").await;
    let error = reply["error"].as_str().expect("an error");
    assert!(error.starts_with("NOQUORUM"), "{error}");
    assert_eq!(standby.run("SET job mine NX PX 600000 GET").await, "mine");
    proxy.restore();
    in_time(async { while client.run("GET job").await != "mine" {} }).await;
    assert_eq!(standby.run("SET job other NX").await, Value::Null);
}

#[tokio::test]
async fn the_commands_of_a_client_that_has_left_still_run() {
    let setup = Setup::start().await;
    let mut client = setup.one.client().await;
    client.pipeline(&repeated(50, "SET k# v;")).await;
    client.send_all(&repeated(50, "DEL k#;")).await;
    drop(client);
    let mut client = setup.two.client().await;
    in_time(async { while client.run("KEYS k*").await != json!([]) {} }).await;

    client.send_all("SET lock:a v; BLPOP lock-signal:a 0").await;
    client.finish_sending().await;
    assert_eq!(client.rest().await, "+OK\r\n");
}

const BUDGET: usize = 1 << 20;

async fn small_sidecar(cluster: &Cluster) -> (Redis, MemoryBudget) {
    let mut config = cluster.core.sidecar_config("small");
    let memory = MemoryBudget::new(Some(BUDGET));
    config.lock_manager.memory = memory.clone();
    let sidecar: Arc<dyn Sidecar> =
        FleetSidecar::start(config, Arc::new(BootClock), None).expect("needs no directory");
    (Redis::start(sidecar, None).await, memory)
}

#[tokio::test]
async fn large_results_that_wait_for_commits_are_refused_without_an_effect() {
    let cluster = Cluster::start().await;
    let (redis, _) = small_sidecar(&cluster).await;
    let mut client = redis.client().await;
    client.take("first").await;
    let script = "redis.call('set', KEYS[1], 'v') local s = 'x' for _ = 1, 15 do s = s .. s end return {s, s, s, s}";
    let requests = (0..20).map(|it| encode(&["EVAL", script, "1", &format!("k{it}")]));
    client.send(requests.collect::<String>().as_bytes()).await;
    let mut replies = Vec::new();
    for _ in 0..20 {
        replies.push(client.reply().await);
    }
    let is_refused = |reply: &Value| {
        reply["error"]
            .as_str()
            .is_some_and(|it| it.starts_with("OOM"))
    };
    assert!(replies[0].is_array() && replies.iter().any(is_refused));
    let expected: Vec<_> = replies
        .iter()
        .map(|it| json!(u8::from(it.is_array())))
        .collect();
    assert_eq!(client.pipeline(&repeated(20, "EXISTS k#;")).await, expected);
}

#[tokio::test]
async fn a_long_pipeline_stays_within_its_part_of_the_memory_budget() {
    let cluster = Cluster::start().await;
    let (redis, memory) = small_sidecar(&cluster).await;
    let mut client = redis.client().await;
    client.take("first").await;

    let (commands, mut peak) = (repeated(1_000, "EXISTS k#;"), 0);
    let measure = async {
        loop {
            peak = peak.max(memory.used(MemoryUse::Redis));
            tokio::task::yield_now().await;
        }
    };
    let replies = tokio::select! {
        replies = client.pipeline(&commands) => replies,
        () = measure => unreachable!(),
    };
    assert_eq!(replies, vec![json!(0); 1_000]);
    assert!((BUDGET / 8..BUDGET / 3).contains(&peak), "{peak}");
    let is_returned = async || (memory.used(MemoryUse::Redis) == 0).then_some(());
    until("free memory", is_returned).await;
}
