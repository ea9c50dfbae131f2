//! Two teams on one cluster: their ids, the locks that they share, and the way out of a leak.

use reqwest::Method;
use serde_json::{Value, json};
use sidelock_testkit::cluster::child::TimedCommand;
use sidelock_testkit::cluster::pod::Pod;
use sidelock_testkit::cluster::ports::free_port;
use sidelock_testkit::cluster::redis::redis_call;
use sidelock_testkit::cluster::test_cluster::TestCluster;

use super::operator::{run, succeed};

async fn cluster(flags: &[&str]) -> TestCluster {
    let cluster = TestCluster::of(1).flags(flags).start_ready().await;
    cluster.until_finalized().await;
    cluster
}

async fn pod(cluster: &TestCluster, prefix: &str) -> Pod {
    let flags = ["--shared-prefix", "shared/,zone/", "--session-ttl", "60s"];
    cluster
        .pod()
        .name_prefix(prefix)
        .flags(&flags)
        .start()
        .await
}

async fn take(pod: &Pod, id: &str, mut body: Value) {
    body["ttl_ms"] = 600_000.into();
    let answer = pod.put(id, body).await;
    assert_eq!(answer.status, 201, "{}", answer.body);
}

/// The names of the first lock of each item, or else those of the items.
fn names(list: &Value) -> Vec<&str> {
    let items = list["items"].as_array().expect("a list").iter();
    let names = items.map(|it| it["locks"][0]["name"].as_str().or(it["name"].as_str()));
    names.map(|it| it.expect("a name")).collect()
}

#[tokio::test]
async fn the_same_id_of_two_teams_names_two_claims_also_after_a_restart() {
    let mut cluster = cluster(&[]).await;
    let (prod, staging) = (
        pod(&cluster, "prod/").await,
        pod(&cluster, "staging/").await,
    );
    let durable = json!({ "lock": "report", "durable": true });
    take(&prod, "nightly", durable.clone()).await;
    assert_eq!(staging.get("/v1/claims/nightly").await.status, 404);
    take(&staging, "nightly", durable).await;
    staging.release("nightly").await;
    assert!(cluster.stop(1).await);
    cluster.start_member(1, &[]);
    cluster.until_ready().await;
    for (prefix, state) in [("prod/", "granted"), ("staging/", "released")] {
        let claim = pod(&cluster, prefix).await.get("/v1/claims/nightly").await;
        assert_eq!(claim.body["state"], state);
    }
}

#[tokio::test]
async fn a_shared_lock_excludes_both_teams_and_shows_in_their_lists() {
    let cluster = cluster(&[]).await;
    let (prod, staging) = (
        pod(&cluster, "prod/").await,
        pod(&cluster, "staging/").await,
    );
    for (id, lock) in [("1", "shared/db"), ("2", "secret"), ("3", "zone/a")] {
        take(&prod, id, json!({ "lock": lock })).await;
    }
    for (id, lock) in [("1", "alpha"), ("2", "tango"), ("3", "zulu")] {
        take(&staging, id, json!({ "lock": lock })).await;
    }
    let refused = staging.put("4", json!({ "lock": "shared/db" })).await;
    assert_eq!(
        (refused.status, &refused.body["lock"]),
        (409, &json!("shared/db"))
    );

    let expected = ["alpha", "shared/db", "tango", "zone/a", "zulu"];
    let (mut listed, mut cursor) = (Vec::new(), Some(String::new()));
    while let Some(after) = cursor {
        let page = staging.get(&format!("/v1/locks?limit=2{after}")).await.body;
        listed.extend(names(&page).into_iter().map(str::to_owned));
        cursor = page["next_cursor"]
            .as_str()
            .map(|it| format!("&cursor={it}"));
    }
    assert_eq!(listed, expected);
    assert_eq!(
        names(&staging.get("/v1/locks?prefix=shared/d").await.body),
        ["shared/db"]
    );
    assert_eq!(
        names(&staging.get("/v1/locks?prefix=z").await.body),
        ["zone/a", "zulu"]
    );
    for route in ["/v1/held-locks", "/v1/history"] {
        let list = staging.get(route).await.body;
        let mut names = names(&list);
        names.sort_unstable();
        assert_eq!(names, expected, "{route}");
    }
}

#[tokio::test]
async fn redis_clients_of_two_teams_meet_only_on_shared_keys() {
    let cluster = cluster(&[]).await;
    let [prod, staging] = [(); 2].map(|()| format!("127.0.0.1:{}", free_port()));
    let start = |prefix, redis: &str| {
        let flags = ["--shared-prefix", "shared/", "--redis", redis];
        cluster.pod().name_prefix(prefix).flags(&flags).start()
    };
    let _pods = (
        start("prod/", &prod).await,
        start("staging/", &staging).await,
    );
    for (key, second) in [("own", "+OK"), ("shared/db", "$-1")] {
        let take = |value| ["SET", key, value, "NX", "PX", "600000"];
        assert_eq!(redis_call(&prod, &take("prod")).await, "+OK");
        assert_eq!(redis_call(&staging, &take("staging")).await, second);
    }
    assert_eq!(redis_call(&staging, &["KEYS", "*"]).await, "*2");
    assert_eq!(
        redis_call(&staging, &["DELIFEQ", "shared/db", "prod"]).await,
        ":1"
    );
    assert_eq!(redis_call(&prod, &["KEYS", "*"]).await, "*1");
}

#[tokio::test]
async fn a_deadlock_of_two_teams_on_shared_locks_is_found() {
    let cluster = cluster(&[]).await;
    let (prod, staging) = (
        pod(&cluster, "prod/").await,
        pod(&cluster, "staging/").await,
    );
    take(&prod, "1", json!({ "lock": "shared/a", "owner": "job" })).await;
    take(&staging, "1", json!({ "lock": "shared/b", "owner": "job" })).await;
    let waiting = |lock| json!({ "lock": lock, "owner": "job", "queue": true, "wait_ms": 0, "ttl_ms": 600_000 });
    assert_eq!(prod.put("2", waiting("shared/b")).await.status, 202);
    let closing = json!({ "lock": "shared/a", "owner": "job", "wait_ms": 30_000 });
    let (_, refused) = staging
        .request(Method::PUT, "/v1/claims/2", Some(closing))
        .await;
    assert_eq!(refused["code"], "deadlock");
    for pod in [&prod, &staging] {
        let deadlocks = pod.get("/v1/deadlocks").await.body.to_string();
        assert!(
            deadlocks.contains("shared/a") && deadlocks.contains("shared/b"),
            "{deadlocks}"
        );
    }
}

#[tokio::test]
async fn shared_prefixes_that_cannot_work_are_refused() {
    let cluster = TestCluster::of(1).prepare();
    let many = Vec::from_iter((0..33).map(|it| format!("{it}/"))).join(",");
    for (shared, words) in [
        ("shop/public/", "overlaps"),
        ("sh", "overlaps"),
        (&many, "at most 32"),
    ] {
        let pod = cluster.pod().name_prefix("shop/").flags(&[
            "--http",
            "127.0.0.1:0",
            "--shared-prefix",
            shared,
        ]);
        let output = pod.command().output_in_time().unwrap();
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && text.contains(words), "{text}");
    }
}

#[tokio::test]
async fn only_the_team_whose_records_were_dropped_is_told() {
    let cluster = cluster(&["--history-records", "10"]).await;
    let (prod, staging) = (
        pod(&cluster, "prod/").await,
        pod(&cluster, "staging/").await,
    );
    take(&prod, "1", json!({ "lock": "payout" })).await;
    for number in 0..20 {
        take(
            &staging,
            &number.to_string(),
            json!({ "lock": format!("orders/{number}") }),
        )
        .await;
    }
    let path = "/v1/locks/orders%2F0/history";
    let is_dropped = async || staging.get(path).await.body["dropped_up_to"].as_u64();
    staging.until("dropped records", is_dropped).await;
    assert!(succeed(&cluster, 1, &["history", "staging/orders/0"]).contains("may be missing"));
    let kept = succeed(&cluster, 1, &["history", "prod/payout"]);
    assert!(
        kept.contains("granted") && !kept.contains("may be missing"),
        "{kept}"
    );
}

#[tokio::test]
async fn one_command_frees_leaked_claims() {
    let cluster = cluster(&[]).await;
    let staging = pod(&cluster, "staging/").await;
    for (id, lock) in [("1", "jobs/1"), ("2", "jobs/2"), ("3", "mail")] {
        take(&staging, id, json!({ "lock": lock, "durable": true })).await;
    }
    let close = [
        "locks",
        "close",
        "staging/jobs/",
        "--reason",
        "leak",
        "--force",
    ];
    assert_eq!(run(&cluster, 1, &close).0, Some(64), "it needs --revoke");
    let close = [&close[..], &["--revoke"]].concat();
    let preview = succeed(&cluster, 1, &[&close[..], &["--dry-run"]].concat());
    assert!(preview.contains("Locks that are held: 2"), "{preview}");
    assert_eq!(
        cluster.get(1, "/v1/closures").await.unwrap().1["items"],
        json!([])
    );
    succeed(&cluster, 1, &close);
    assert_eq!(
        names(&staging.get("/v1/locks?state=held").await.body),
        ["mail"]
    );
    assert_eq!(staging.get("/v1/claims/1").await.body["state"], "revoked");
}
