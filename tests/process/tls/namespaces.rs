//! The rule that binds each namespace to its own prefix, and what operators see of denials and of invalid rules.

use std::fs;

use reqwest::Method;
use serde_json::{Value, json};
use sidelock_testkit::cluster::certificates::Certificates;
use sidelock_testkit::cluster::child::TimedCommand;
use sidelock_testkit::cluster::pod::Pod;
use sidelock_testkit::cluster::test_cluster::TestCluster;
use sidelock_testkit::cluster::wait::until;
use sidelock_testkit::environment::clean_command;

const TILL: &str = "spiffe://example.org/ns/shop/sa/till";
const OPEN: &str = "{identities: ['*'], prefixes: [''], may: [read, claim]}";
const OWN_NAMESPACE: &str = "{identities: ['spiffe://*'], own_namespace: true, may: [read, claim]}";
const OUTSIDE: &str = "sidelock_claims_outside_namespace_total";
const DENIED: &str = "sidelock_core_refusals_total{code=\"forbidden\"}";

fn rules_with(rule: &str) -> String {
    format!("rules: [{rule}, {{identities: [ops], prefixes: [''], may: [read, admin]}}]")
}

async fn node_with(rule: &str) -> TestCluster {
    let certificates = Certificates::default();
    certificates.issue(&certificates.authority, "till", TILL);
    certificates.issue(&certificates.authority, "ops", "ops");
    let cluster = TestCluster::of(1).tls(certificates);
    cluster.rules(&rules_with(rule)).start_ready().await
}

async fn till(cluster: &TestCluster, name_prefix: &str) -> Pod {
    let pod = cluster.pod().tcp().certificate("till");
    pod.name_prefix(name_prefix).start().await
}

async fn claim(pod: &Pod, lock: &str, durable: bool) -> (u16, Value) {
    let body = json!({ "lock": lock, "durable": durable });
    pod.request(Method::POST, "/v1/claims", Some(body)).await
}

/// Waits for a line of the node's log that has all these words.
async fn until_logged(cluster: &TestCluster, words: &[&str]) {
    let has_words = |line: &str| words.iter().all(|it| line.contains(it));
    let is_logged = async || cluster.read_log(1).lines().any(has_words).then_some(());
    cluster.until(words[0], is_logged).await;
}

async fn until_metric(cluster: &TestCluster, series: &str, is_reached: impl Fn(f64) -> bool) {
    until(series, async || {
        cluster.metric(1, series).await.filter(|it| is_reached(*it))
    })
    .await;
}

/// The output of an operator's command, with its warnings.
fn operate(cluster: &TestCluster, args: &[&str]) -> String {
    let mut command = clean_command(env!("CARGO_BIN_EXE_sidelock"));
    command.args(args).args(["--core-url", &cluster.url(1, "")]);
    let output = command
        .args(cluster.certificates().flags("ops"))
        .output_in_time()
        .expect("runs");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{text}");
    text
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operators_see_beforehand_what_own_namespace_would_deny() {
    let cluster = node_with(OPEN).await;
    let (own, foreign) = (till(&cluster, "shop/").await, till(&cluster, "bank/").await);
    until_logged(
        &cluster,
        &["name prefix outside own namespace", TILL, "bank/"],
    )
    .await;
    for (lock, durable) in [("a", false), ("b", true)] {
        assert_eq!(claim(&own, lock, durable).await.0, 201);
    }
    assert_eq!(cluster.metric(1, OUTSIDE).await, Some(0.0));
    for (lock, durable) in [("a", false), ("b", true)] {
        let before = cluster.metric(1, OUTSIDE).await;
        assert_eq!(claim(&foreign, lock, durable).await.0, 201);
        assert!(cluster.metric(1, OUTSIDE).await > before);
    }
    until_logged(&cluster, &["claim outside own namespace", TILL, "bank/a"]).await;

    fs::write(cluster.rules_file(), rules_with(OWN_NAMESPACE)).expect("written");
    until_logged(&cluster, &["files reloaded", "rules"]).await;
    for (lock, durable) in [("c", false), ("d", true)] {
        assert_eq!(claim(&own, lock, durable).await.0, 201);
        assert_eq!(claim(&foreign, lock, durable).await.0, 403);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_denial_names_the_identity_and_the_whole_lock_name() {
    let cluster = node_with(OWN_NAMESPACE).await;
    let pod = till(&cluster, "bank/").await;
    let detail =
        |verb| format!("no access rule lets {TILL:?} {verb} \"bank/a\"; ask an operator for one");
    for durable in [false, true] {
        let before = cluster.metric(1, DENIED).await.expect("a counter");
        let (status, problem) = claim(&pod, "a", durable).await;
        assert_eq!((status, &problem["detail"]), (403, &json!(detail("claim"))));
        until_metric(&cluster, DENIED, |count| count > before).await;
    }
    until_logged(
        &cluster,
        &["no access rule allows the claim", TILL, "bank/a"],
    )
    .await;
    let path = "/v1/locks/a?consistency=linearizable";
    let (status, problem) = pod.request(Method::GET, path, None).await;
    assert_eq!((status, &problem["detail"]), (403, &json!(detail("read"))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_rules_show_in_the_metrics_and_the_status_until_they_are_repaired() {
    const FAILED: &str = "sidelock_rules_load_failed";
    let cluster = node_with(OPEN).await;
    assert_eq!(cluster.metric(1, FAILED).await, Some(0.0));
    let invalid = rules_with(&OWN_NAMESPACE.replace("claim", "write"));
    fs::write(cluster.rules_file(), invalid).expect("written");
    until_logged(&cluster, &["cannot reload files", "`write`"]).await;
    assert_eq!(cluster.metric(1, FAILED).await, Some(1.0));
    let status = operate(&cluster, &["cluster", "status"]);
    assert!(
        status.contains("node 1 keeps its previous access rules") && status.contains("`write`"),
        "{status}"
    );

    fs::write(cluster.rules_file(), rules_with(OPEN)).expect("written");
    until_metric(&cluster, FAILED, |failed| failed < 1.0).await;
    assert!(!operate(&cluster, &["cluster", "status"]).contains("access rules"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consent_for_a_prefix_without_a_namespace_gets_a_warning() {
    let cluster = node_with(OWN_NAMESPACE).await;
    let pod = cluster.pod().tcp().certificate("till").name_prefix("shop/");
    let pod = pod.flags(&["--identity", "shop/till-1"]).start().await;
    assert_eq!(claim(&pod, "a", false).await.0, 201);
    let file = tempfile::NamedTempFile::new().expect("a file");
    let path = file.path().to_str().expect("a path in UTF-8");
    for (prefix, is_useless) in [("deploy/", true), ("shop/deploy/", false), ("", false)] {
        let consent = json!({ "validators": ["ops"], "needed": 1, "within_ms": "1h" });
        let policies = json!({ "policies": [{ "prefix": prefix, "consent": consent }] });
        fs::write(path, policies.to_string()).expect("written");
        let text = operate(&cluster, &["policies", "apply", path, "--dry-run"]);
        assert_eq!(text.contains("guards no lock"), is_useless, "{text}");
    }
}
