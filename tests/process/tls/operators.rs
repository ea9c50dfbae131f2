//! The operator HTTP of nodes with certificates.

use reqwest::Method;
use serde_json::json;
use sidelock_testkit::cluster::certificates::Certificates;
use sidelock_testkit::cluster::child::TimedCommand;
use sidelock_testkit::cluster::http::send_to_node;
use sidelock_testkit::cluster::test_cluster::TestCluster;
use sidelock_testkit::environment::clean_command;

const RULES: &str = r#"
rules:
  - identities: [ops]
    prefixes: [""]
    may: [read, break]
  - identities: [ops]
    may: [admin]
  - identities: [reader]
    prefixes: ["a"]
    may: [read]
  - identities: [till]
    prefixes: [""]
    may: [claim]
"#;

fn certificates() -> Certificates {
    let certificates = Certificates::default();
    for name in ["ops", "reader", "till"] {
        certificates.issue(&certificates.authority, name, name);
    }
    certificates
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn probes_need_no_certificate_and_all_else_a_rule() {
    let certificates = certificates();
    let cluster = TestCluster::of(3)
        .tls(certificates)
        .rules(RULES)
        .start_ready()
        .await;
    let till = cluster.pod().tcp().certificate("till").start().await;
    assert_eq!(till.claim("c1", "a").await.0, 201);

    // Without the right to read a lock, the sidecar may not watch it either.
    let path = "/v1/locks/b/events";
    let (status, problem) = till.request(Method::GET, path, None).await;
    assert_eq!((status, &problem["code"]), (403, &json!("forbidden")));

    let nobody = cluster.certificates().credentials(None);
    let reader = cluster.certificates().credentials(Some("reader"));
    let ops = cluster.certificates().credentials(Some("ops"));
    for (who, credentials, expected) in [
        ("nobody", &nobody, [200, 200, 200, 403, 403, 403, 403]),
        ("reader", &reader, [200, 200, 200, 403, 200, 403, 403]),
        ("ops", &ops, [200, 200, 200, 200, 200, 200, 200]),
    ] {
        let paths = [
            "/livez",
            "/readyz",
            "/metrics",
            "/v1/cluster",
            "/v1/locks/a?consistency=cached",
            "/v1/locks/b?consistency=cached",
            "/ui",
        ];
        for (path, status) in paths.into_iter().zip(expected) {
            let url = cluster.url(1, path);
            let answer = send_to_node(credentials, Method::GET, &url, None)
                .await
                .expect("an answer");
            assert_eq!(answer.0, status, "{who} {path}");
            // HEAD needs the same right, because the length would reveal something.
            let head = send_to_node(credentials, Method::HEAD, &url, None).await;
            assert_eq!(head.expect("an answer").0, status, "{who} HEAD {path}");
        }
    }
    for path in [
        "/v1/locks/b?wait_revision=999999&wait_ms=3600000",
        "/v1/locks/b/events",
        "/v1/locks/b/history",
        "/v1/locks/b/why",
        "/v1/locks?prefix=b",
        "/v1/history?prefix=b&cluster=main",
        "/v1/policies",
        "/openapi.json",
    ] {
        for credentials in [&nobody, &reader] {
            let url = cluster.url(1, path);
            let answer = send_to_node(credentials, Method::GET, &url, None).await;
            assert_eq!(answer.expect("an answer").0, 403, "{path}");
        }
    }
    // These leave out what the caller may not read, and need the right to some lock.
    for path in [
        "locks",
        "held-locks",
        "contention",
        "deadlocks",
        "lock-order",
        "sessions",
        "waits",
    ] {
        for (credentials, status) in [(&nobody, 403), (&reader, 200)] {
            let url = cluster.url(1, &format!("/v1/{path}"));
            let answer = send_to_node(credentials, Method::GET, &url, None).await;
            assert_eq!(answer.expect("an answer").0, status, "{path}");
        }
    }
    // As through a sidecar, checking a token needs the right to read or to claim the lock.
    let claimant = cluster.certificates().credentials(Some("till"));
    for (credentials, lock, allowed) in [
        (&nobody, "a", false),
        (&reader, "a", true),
        (&reader, "b", false),
        (&claimant, "b", true),
    ] {
        let url = cluster.url(1, &format!("/v1/locks/{lock}/verify"));
        let answer = send_to_node(credentials, Method::POST, &url, Some(json!({ "token": 1 })));
        let (status, body) = answer.await.expect("an answer");
        let expected: &[u16] = if allowed { &[200, 307, 503] } else { &[403] };
        assert!(expected.contains(&status), "{lock}: {body}");
    }
    let body = json!({ "reason": "test", "force": true });
    for (credentials, allowed) in [(&nobody, false), (&reader, false), (&ops, true)] {
        let (mut broke, mut forbidden) = (0, 0);
        for node in 1..=3 {
            let url = cluster.url(node, "/v1/locks/a/break");
            let answer = send_to_node(credentials, Method::POST, &url, Some(body.clone())).await;
            match answer.expect("an answer").0 {
                200 => broke += 1,
                403 => forbidden += 1,
                // Another node leads.
                307 | 308 | 503 => {}
                other => panic!("{other}"),
            }
        }
        assert_eq!(broke > 0, allowed);
        assert_eq!(forbidden == 3, !allowed);
    }
    let url = cluster.url(1, "/metrics");
    let answer = send_to_node(&nobody, Method::GET, &url, None).await;
    let (_, metrics) = answer.expect("metrics");
    let left = metrics
        .lines()
        .find_map(|line| line.strip_prefix("sidelock_certificate_valid_seconds "))
        .and_then(|left| left.parse::<f64>().ok());
    assert!(
        left.is_some_and(|left| (80_000.0..=86_400.0).contains(&left)),
        "{left:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_rules_no_certificate_may_change_the_cluster() {
    let cluster = TestCluster::of(3).tls(certificates()).start_ready().await;
    let ops = cluster.certificates().credentials(Some("ops"));
    let url = cluster.url(1, "/v1/cluster/transfer");
    let answer = send_to_node(&ops, Method::POST, &url, Some(json!({}))).await;
    let (status, problem) = answer.expect("an answer");
    assert!(
        status == 403 && problem.contains("\"forbidden\""),
        "{problem}"
    );
    let url = cluster.url(1, "/v1/cluster");
    let answer = send_to_node(&ops, Method::GET, &url, None).await;
    let (status, _) = answer.expect("an answer");
    assert_eq!(status, 200);
    // The command line can use the same certificate.
    let output = clean_command(env!("CARGO_BIN_EXE_sidelock"))
        .args(["cluster", "status", "--core-url"])
        .arg(cluster.url(1, ""))
        .args(cluster.certificates().flags("ops"))
        .output_in_time()
        .expect("it runs");
    let message = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(
        output.status.success() && message.contains("leads in term"),
        "{output:?}"
    );
}
