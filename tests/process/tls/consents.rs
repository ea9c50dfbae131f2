//! Consent: with certificates, a sidecar cannot vote under another name.

use reqwest::Method;
use serde_json::{Value, json};
use sidelock_testkit::cluster::certificates::Certificates;
use sidelock_testkit::cluster::http::send_to_node;
use sidelock_testkit::cluster::pod::Pod;
use sidelock_testkit::cluster::test_cluster::TestCluster;
use sidelock_testkit::cluster::wait::until;

const DEPLOYER: &str = "spiffe://example.org/ns/shop/sa/deployer";
const ANN: &str = "spiffe://example.org/ns/ops/sa/ann";
const BOB: &str = "spiffe://example.org/ns/ops/sa/bob";

const RULES: &str = r#"
rules:
  - {identities: [admin], may: [admin]}
  - {identities: ["spiffe://example.org/ns/shop/sa/*"], prefixes: ["prod/"], may: [read, claim]}
"#;

/// Starts a cluster in which two of three identities must agree to claims for `prod/` locks.
async fn cluster_with_validators() -> TestCluster {
    let certificates = Certificates::default();
    for (file, identity) in [
        ("admin", "admin"),
        ("deployer", DEPLOYER),
        ("ann", ANN),
        ("bob", BOB),
    ] {
        certificates.issue(&certificates.authority, file, identity);
    }
    let cluster = TestCluster::of(3)
        .tls(certificates)
        .rules(RULES)
        .start_ready()
        .await;
    let consent = json!({ "validators": [DEPLOYER, ANN, BOB], "needed": 2, "within_ms": 600_000 });
    let policy = json!({ "consent": consent });
    let admin = cluster.certificates().credentials(Some("admin"));
    until("the policy", async || {
        for node in 1..=3 {
            let url = cluster.url(node, "/v1/policies/prod%2F");
            let answer = send_to_node(&admin, Method::PUT, &url, Some(policy.clone())).await;
            if answer.is_some_and(|(status, _)| (200..300).contains(&status)) {
                return Some(());
            }
        }
        None
    })
    .await;
    cluster
}

async fn read(pod: &Pod, path: &str) -> Value {
    let (status, body) = pod.request(Method::GET, path, None).await;
    assert_eq!(status, 200, "{path}: {body}");
    body
}

/// Agrees to a claim. Returns the status and the problem code.
async fn approve(pod: &Pod, id: &str) -> (u16, Value) {
    let path = format!("/v1/claims/{id}/consent");
    let body = json!({ "approve": true });
    let (status, problem) = pod.request(Method::POST, &path, Some(body)).await;
    (status, problem["code"].clone())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_other_certificates_must_agree_to_a_claim() {
    let cluster = cluster_with_validators().await;
    let deployer = cluster.pod().tcp().certificate("deployer").start().await;
    let ann = cluster.pod().tcp().certificate("ann").start().await;
    let bob = cluster.pod().tcp().certificate("bob").start().await;
    // The claimant's certificate counts, not the name that its second sidecar states.
    let disguised = cluster.pod().tcp().certificate("deployer");
    let disguised = disguised.flags(&["--identity", BOB]).start().await;

    let own = "/v1/claims/release-42-of-the-shop";
    let body = json!({ "lock": "prod/shop", "durable": true, "queue": true, "ttl_ms": 600_000 });
    let (status, claim) = deployer.request(Method::PUT, own, Some(body)).await;
    assert_eq!(
        (status, &claim["state"]),
        (202, &json!("queued")),
        "{claim}"
    );
    assert_eq!(claim["reason"], "awaiting-consent");

    let pending = read(&ann, "/v1/consents").await;
    assert_eq!(pending["items"][0]["claimant"], DEPLOYER, "{pending}");
    let id = pending["items"][0]["claim_id"].as_str().expect("an id");
    for pod in [&deployer, &disguised] {
        let own_list = read(pod, "/v1/consents").await;
        assert_eq!(own_list, json!({ "items": [] }));
        assert_eq!(approve(pod, id).await, (403, json!("forbidden")));
    }
    assert_eq!(approve(&ann, id).await, (204, Value::Null));
    assert_eq!(approve(&ann, id).await, (409, json!("claim-conflict")));
    let claim = read(&deployer, own).await;
    assert_eq!(claim["state"], "queued", "{claim}");
    assert_eq!(claim["consents"], json!({ "needed": 2, "given": [ANN] }));

    assert_eq!(approve(&bob, id).await, (204, Value::Null));
    until("the grant", async || {
        let claim = read(&deployer, own).await;
        (claim["state"] == "granted").then_some(())
    })
    .await;
}
