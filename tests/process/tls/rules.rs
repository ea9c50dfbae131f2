//! Access rules, which are reloaded when their file changes.

use std::fs;

use reqwest::Method;
use serde_json::json;
use sidelock_testkit::cluster::certificates::Certificates;
use sidelock_testkit::cluster::http::send_to_node;
use sidelock_testkit::cluster::pod::Pod;
use sidelock_testkit::cluster::test_cluster::TestCluster;
use sidelock_testkit::cluster::wait::until;

const SHOP: &str = "spiffe://example.org/ns/shop/sa/till";
const OTHER: &str = "spiffe://example.org/ns/other/sa/clerk";

const RULES: &str = r#"
rules:
  - identities: ["spiffe://example.org/ns/shop/sa/*"]
    prefixes: ["shop/"]
    may: [read, claim]
"#;

async fn cluster() -> TestCluster {
    cluster_with(RULES, &[]).await
}

async fn cluster_with(rules_text: &str, flags: &[&str]) -> TestCluster {
    let certificates = Certificates::default();
    certificates.issue(&certificates.authority, "till", SHOP);
    certificates.issue(&certificates.authority, "clerk", OTHER);
    TestCluster::of(3)
        .tls(certificates)
        .rules(rules_text)
        .flags(flags)
        .start_ready()
        .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_sidecars_of_one_identity_share_its_part_of_the_table_quota() {
    let rules =
        "rules: [{identities: ['spiffe://example.org/*'], prefixes: [''], may: [read, claim]}]";
    let cluster = cluster_with(rules, &["--table-quota", "1Mi"]).await;
    let (till, second, clerk) = (
        cluster.pod().tcp().certificate("till").start().await,
        cluster.pod().tcp().certificate("till").start().await,
        cluster.pod().tcp().certificate("clerk").start().await,
    );
    let claim = async |pod: &Pod, id: &str| {
        let body = json!({ "lock": id, "ttl_ms": 3_600_000, "value": "v".repeat(4_000) });
        pod.request(Method::PUT, &format!("/v1/claims/{id}"), Some(body))
            .await
    };
    let mut count = 0;
    while claim(&till, &format!("c{count}")).await.0 == 201 {
        count += 1;
        assert!(count < 5_000, "the quota has no effect");
    }
    for pod in [&till, &second] {
        assert_eq!(claim(pod, "more").await.1["code"], "table-full");
    }
    till.release("c0").await;
    assert_eq!(claim(&clerk, "other").await.0, 201);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_no_rule_allows_is_forbidden() {
    let cluster = cluster().await;
    let till = cluster.pod().tcp().certificate("till").start().await;
    let clerk = cluster.pod().tcp().certificate("clerk").start().await;
    assert_eq!(till.claim("c1", "shop/1").await.0, 201);
    let (status, problem) = till.claim("c2", "bank/1").await;
    assert_eq!((status, &problem["code"]), (403, &json!("forbidden")));
    assert_eq!(problem["lock"], "bank/1");
    assert_eq!(problem["retryable"], false);
    // A claim needs the right for all its locks.
    let body = json!({ "locks": [{ "name": "shop/2" }, { "name": "bank/2" }] });
    let path = "/v1/claims/c3";
    let (status, _) = till.request(Method::PUT, path, Some(body)).await;
    assert_eq!(status, 403);
    let (status, _) = clerk.claim("c4", "shop/3").await;
    assert_eq!(status, 403);
    // Refused claims do not disturb later ones.
    assert_eq!(till.claim("c5", "shop/4").await.0, 201);
    till.release("c1").await;

    let seen = async |pod: &Pod, path: &str| pod.request(Method::GET, path, None).await.0;
    assert_eq!(
        seen(&till, "/v1/locks/shop%2F1?consistency=linearizable").await,
        200
    );
    assert_eq!(seen(&till, "/v1/locks?prefix=shop%2F").await, 200);
    assert_eq!(
        seen(&clerk, "/v1/locks/shop%2F4?consistency=linearizable").await,
        403
    );
    assert_eq!(
        seen(&clerk, "/v1/locks?prefix=shop%2F&consistency=linearizable").await,
        403
    );
    assert_eq!(
        seen(&clerk, "/v1/locks?consistency=linearizable").await,
        403
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rules_are_reloaded_without_a_restart() {
    let cluster = cluster().await;
    let clerk = cluster.pod().tcp().certificate("clerk").start().await;
    assert_eq!(clerk.claim("c0", "other/1").await.0, 403);
    let more = r#"
  - identities: ["spiffe://example.org/ns/other/sa/clerk"]
    prefixes: ["other/"]
    may: [claim]
"#;
    let path = cluster.rules_file();
    fs::write(&path, "rules: [").expect("written");
    fs::write(&path, format!("{RULES}{more}")).expect("written");
    let numbers = std::sync::atomic::AtomicU32::new(1);
    until("the new rules", async || {
        let number = numbers.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        let claimed = clerk.claim(&format!("c{number}"), "other/1").await;
        (claimed.0 == 201).then_some(())
    })
    .await;
}

/// The responses of a sidecar and of a node to the same reader.
async fn sidecar_and_node(
    cluster: &TestCluster,
    sidecar: &Pod,
    reader: &str,
    path: &str,
) -> [(u16, String); 2] {
    let (status, body) = sidecar.request(Method::GET, path, None).await;
    let credentials = cluster.certificates().credentials(Some(reader));
    let sign = if path.contains('?') { '&' } else { '?' };
    let url = cluster.url(1, &format!("{path}{sign}consistency=linearizable"));
    let response = send_to_node(&credentials, Method::GET, &url, None).await;
    [(status, body.to_string()), response.expect("an answer")]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_response_names_a_lock_that_its_reader_may_not_read() {
    let certificates = Certificates::default();
    certificates.issue(&certificates.authority, "till", SHOP);
    certificates.issue(&certificates.authority, "both", OTHER);
    let more = r#"
  - identities: ["spiffe://example.org/ns/shop/sa/*"]
    prefixes: ["a b/", "c+"]
    may: [read]
  - identities: ["spiffe://example.org/ns/other/sa/*"]
    prefixes: [""]
    may: [read, claim]
"#;
    let cluster = TestCluster::of(3)
        .tls(certificates)
        .rules(&format!("{RULES}{more}"))
        .start_ready()
        .await;
    let till = cluster.pod().tcp().certificate("till").start().await;
    let both = cluster.pod().tcp().certificate("both").start().await;

    // A claim that holds both locks, and one that waits for both.
    let names = json!([{ "name": "shop/1" }, { "name": "bank/merger" }]);
    for (id, status) in [("holds", 201), ("waits", 202)] {
        let body = json!({ "locks": names, "ttl_ms": 300_000, "queue": status == 202 });
        let path = format!("/v1/claims/{id}");
        let (claimed, answer) = both.request(Method::PUT, &path, Some(body)).await;
        assert_eq!(claimed, status, "{answer}");
    }
    assert_eq!(both.claim("c", "c secret").await.0, 201);
    for view in ["", "/history", "/why"] {
        let path = format!("/v1/locks/shop%2F1{view}");
        for (status, body) in sidecar_and_node(&cluster, &till, "till", &path).await {
            assert_eq!(status, 200, "{path}: {body}");
            assert!(!body.contains("bank/merger"), "{path}: {body}");
            let counted = body.contains("\"locks_hidden\":1");
            assert_eq!(counted, !view.is_empty(), "{path}: {body}");
            let waits_elsewhere = body.contains("also for a lock that you may not see");
            assert_eq!(waits_elsewhere, view == "/why", "{path}: {body}");
        }
        for (_, body) in sidecar_and_node(&cluster, &both, "both", &path).await {
            assert!(
                !body.contains("hidden") && !body.contains("may not see"),
                "{body}"
            );
            assert_eq!(
                body.contains("bank/merger"),
                !view.is_empty(),
                "{path}: {body}"
            );
        }
    }

    // The history of all locks has only those that the reader may see.
    for (path, allowed) in [
        ("/v1/history", 200),
        ("/v1/history?prefix=shop/", 200),
        ("/v1/history?prefix=sh", 200),
        ("/v1/history?prefix=bank/", 403),
        ("/v1/history?pre%66ix=bank/", 403),
        ("/v1/history?prefix=shop/&prefix=bank/", 400),
    ] {
        for (status, body) in sidecar_and_node(&cluster, &till, "till", path).await {
            assert_eq!(status, allowed, "{path}: {body}");
            assert_eq!(body.contains("shop/1"), status == 200, "{path}: {body}");
            let hides = !body.contains("bank/merger") && !body.contains("c secret");
            assert!(hides, "{path}: {body}");
        }
        if allowed == 200 {
            for (_, body) in sidecar_and_node(&cluster, &both, "both", path).await {
                assert!(body.contains("bank/merger"), "{path}: {body}");
            }
        }
    }

    // The rules apply to the decoded query.
    for (query, allowed) in [
        ("prefix=a+b/", 200),
        ("prefix=a%20b%2F", 200),
        ("pre%66ix=shop/", 200),
        ("prefix=c%2B", 200),
        ("prefix=c+", 403),
        ("prefix=c%20", 403),
        ("prefix=", 200),
        ("state=held", 200),
        ("prefix=shop/&prefix=", 400),
        ("prefix=shop/&pre%66ix=", 400),
    ] {
        let path = format!("/v1/locks?{query}");
        for (status, body) in sidecar_and_node(&cluster, &till, "till", &path).await {
            assert_eq!(status, allowed, "{path}: {body}");
            assert!(!body.contains("c secret"), "{path}: {body}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deadlock_report_hides_locks_without_read_permission() {
    let certificates = Certificates::default();
    certificates.issue(&certificates.authority, "till", SHOP);
    certificates.issue(&certificates.authority, "both", OTHER);
    let more = r#"
  - identities: ["spiffe://example.org/ns/other/sa/*"]
    prefixes: [""]
    may: [read, claim]
"#;
    let cluster = TestCluster::of(3)
        .tls(certificates)
        .rules(&format!("{RULES}{more}"))
        .start_ready()
        .await;
    let till = cluster.pod().tcp().certificate("till").start().await;
    let both = cluster.pod().tcp().certificate("both").start().await;
    // Each owner waits for a lock of the next one. The last wait closes the cycle.
    let mut last = json!(null);
    for (pod, id, owner, lock, status) in [
        (&both, "a1", "anna", "shop/1", 201),
        (&both, "b1", "bert", "bank/merger", 201),
        (&till, "t1", "till", "shop/2", 201),
        (&both, "a2", "anna", "bank/merger", 202),
        (&both, "b2", "bert", "shop/2", 202),
        (&till, "t2", "till", "shop/1", 409),
    ] {
        let body =
            json!({ "lock": lock, "owner": owner, "ttl_ms": 300_000, "queue": status != 201 });
        let path = format!("/v1/claims/{id}");
        let answer = pod.request(Method::PUT, &path, Some(body)).await;
        assert_eq!(answer.0, status, "{id}: {}", answer.1);
        last = answer.1;
    }
    assert_eq!(last["code"], "deadlock", "{last}");
    assert_eq!(last["truncated"], true, "{last}");
    let cycle = last["cycle"].as_array().expect("edges").iter();
    let mut locks: Vec<&str> = cycle.filter_map(|edge| edge["lock"].as_str()).collect();
    locks.sort_unstable();
    assert_eq!(locks, ["shop/1", "shop/2"], "{last}");
}
