//! Two teams on one cluster: each sees the diagnostics of its own locks, and nothing of the other's.

use serde_json::{Value, json};
use sidelock::queries::held_locks::PART_LOCKS_MAX;
use sidelock_testkit::cluster::certificates::Certificates;
use sidelock_testkit::cluster::pod::Pod;
use sidelock_testkit::cluster::test_cluster::TestCluster;

const OWN_LOCKS: &str = "
rules:
  - {identities: [shop], prefixes: [shop/], may: [read, claim]}
  - {identities: [bank], prefixes: [bank/], may: [read, claim]}
  - {identities: [ops], prefixes: [''], may: [read]}
";
/// The default of the chart.
const ALL_LOCKS: &str = "rules: [{identities: ['*'], prefixes: [''], may: [read, claim]}]";

const VIEWS: [&str; 8] = [
    "/v1/locks",
    "/v1/held-locks",
    "/v1/waits",
    "/v1/deadlocks",
    "/v1/deadlocks?group=cycle",
    "/v1/lock-order",
    "/v1/sessions",
    "/v1/contention?scope=cluster&window=1h",
];

async fn cluster(rules: &str) -> TestCluster {
    let certificates = Certificates::default();
    for name in ["shop", "bank", "ops", "nobody"] {
        certificates.issue(&certificates.authority, name, name);
    }
    TestCluster::of(1)
        .tls(certificates)
        .rules(rules)
        .start_ready()
        .await
}

async fn pod(cluster: &TestCluster, identity: &str, prefix: &str) -> Pod {
    let flags = ["--name-prefix", prefix];
    cluster
        .pod()
        .tcp()
        .certificate(identity)
        .flags(&flags)
        .start()
        .await
}

async fn claim(pod: &Pod, owner: &str, lock: &str, status: u16) {
    let body = json!({ "lock": lock, "owner": owner, "queue": true, "ttl_ms": 600_000, "wait_ms": 300_000 });
    let id = format!("{owner}-{}", lock.replace('/', "-"));
    let answer = pod.put(&id, body).await;
    assert_eq!(answer.status, status, "{id}: {}", answer.body);
}

async fn read(pod: &Pod, path: &str) -> Value {
    let answer = async || Some(pod.get(path).await).filter(|it| it.status != 503);
    let answer = pod.until(path, answer).await;
    assert_eq!(answer.status, 200, "{path}: {}", answer.body);
    answer.body
}

fn column(list: &Value, field: &str) -> Value {
    let items = list["items"].as_array().expect("items");
    items.iter().map(|item| item[field].clone()).collect()
}

/// Causes an inversion and three deadlocks, of which two have the same cycle. A claim of each deadlock goes on waiting.
async fn contend(pod: &Pod, team: &str) {
    for (owner, locks) in [("a", ["stock/0", "carts/0"]), ("b", ["carts/9", "stock/9"])] {
        for lock in locks {
            claim(pod, &format!("{team}-{owner}"), lock, 201).await;
        }
    }
    for (round, [first, second]) in [
        ["mail", "news"],
        ["stock/1", "carts/1"],
        ["carts/2", "stock/2"],
    ]
    .into_iter()
    .enumerate()
    {
        let (one, other) = (format!("{team}-c{round}"), format!("{team}-d{round}"));
        claim(pod, &one, first, 201).await;
        claim(pod, &other, second, 201).await;
        claim(pod, &one, second, 202).await;
        claim(pod, &other, first, 409).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rules_and_prefixes_each_hide_the_other_team() {
    for rules in [OWN_LOCKS, ALL_LOCKS] {
        let cluster = cluster(rules).await;
        let (shop, bank) = (
            pod(&cluster, "shop", "shop/").await,
            pod(&cluster, "bank", "bank/").await,
        );
        let (unprefixed, ops) = (
            pod(&cluster, "shop", "").await,
            pod(&cluster, "ops", "").await,
        );
        contend(&shop, "shop").await;
        contend(&bank, "bank").await;
        for path in VIEWS {
            for (reader, sees_bank) in [
                (&shop, false),
                (&unprefixed, rules == ALL_LOCKS),
                (&ops, true),
            ] {
                let text = read(reader, path).await.to_string();
                assert!(
                    text.contains("shop") || text.contains("carts/1"),
                    "{path}: {text}"
                );
                assert_eq!(text.contains("bank"), sees_bank, "{path}: {text}");
            }
        }
        // The other team's newer deadlocks do not use up the limit.
        let cycles = read(&shop, "/v1/deadlocks?group=cycle&limit=2").await;
        assert_eq!(column(&cycles, "count"), json!([2, 1]));
        assert_eq!(cycles["items"][0]["victim"], "shop-d2-carts-2");
        assert!(cycles["items"][0]["time"].is_string(), "{cycles}");
        let inversion = &read(&shop, "/v1/lock-order").await["inversions"][0];
        assert_eq!(inversion["classes"], json!(["shop/carts", "shop/stock"]));
        assert_eq!(inversion["sample"]["held"], "carts/9");
        let waits = async |pod| read(pod, VIEWS[7]).await["total"]["waits"].clone();
        assert_eq!([waits(&shop).await, waits(&ops).await], [3, 6]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sidecar_that_may_read_nothing_under_its_prefix_is_refused() {
    let cluster = cluster(OWN_LOCKS).await;
    for (identity, prefix) in [("nobody", ""), ("shop", "bank/")] {
        let pod = pod(&cluster, identity, prefix).await;
        for path in VIEWS {
            assert_eq!(pod.get(path).await.status, 403, "{identity}: {path}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn held_locks_are_searched_and_sorted_across_the_parts_of_a_scan() {
    let cluster = cluster(OWN_LOCKS).await;
    let shop = pod(&cluster, "shop", "shop/").await;
    claim(&shop, "zoe", "z", 201).await;
    let has_age = async || {
        read(&shop, "/v1/held-locks").await["items"][0]["held_ms"]
            .as_u64()
            .filter(|ms| *ms > 1_500)
    };
    shop.until("an old lock", has_age).await;
    let claims = PART_LOCKS_MAX / 50 + 1;
    for number in 0..claims {
        let locks = (0..50).map(|lock| json!({ "name": format!("m/{number:02}/{lock:02}") }));
        let body = json!({ "locks": Vec::from_iter(locks), "ttl_ms": 600_000 });
        assert_eq!(shop.put(&format!("c{number:02}"), body).await.status, 201);
    }
    claim(&shop, "anna", "y", 201).await;
    claim(&shop, "bert", "y", 202).await;
    // Its delegation stays at the sidecar, unused.
    shop.take("gone", "released").await;
    shop.release("gone").await;
    let all = claims * 50 + 2;
    for (query, names, total) in [
        ("search=released", json!([]), 0),
        ("search=anna", json!(["y"]), 1),
        ("limit=1", json!(["z"]), all),
        ("sort=waiters&limit=2", json!(["y", "m/00/00"]), all),
        ("sort=name&order=desc&limit=2", json!(["z", "y"]), all),
        ("sort=holder&limit=2", json!(["y", "m/00/00"]), all),
        ("sort=name&search=m/07/&limit=1", json!(["m/07/00"]), 50),
    ] {
        let list = read(
            &shop,
            &format!("/v1/held-locks?consistency=linearizable&{query}"),
        )
        .await;
        assert_eq!(
            (column(&list, "name"), &list["total"]),
            (names, &json!(total)),
            "{query}"
        );
        assert_eq!(list["truncated"], false);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shared_lock_is_listed_with_its_oldest_holder() {
    let cluster = cluster(OWN_LOCKS).await;
    let older_session = pod(&cluster, "shop", "shop/").await;
    let newer_session = pod(&cluster, "shop", "shop/").await;
    for (pod, id) in [(&newer_session, "first"), (&older_session, "second")] {
        let body = json!({ "lock": "config", "mode": "shared", "ttl_ms": 600_000 });
        assert_eq!(pod.put(id, body).await.status, 201);
    }
    let list = read(&older_session, "/v1/held-locks?consistency=linearizable").await;
    assert_eq!(column(&list, "holder_count"), json!([2]));
    assert_eq!(list["items"][0]["holder"]["claim_id"], "first");
}
