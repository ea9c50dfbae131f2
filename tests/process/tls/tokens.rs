//! Sidecars that identify themselves with a token instead of a certificate.

use reqwest::Method;
use serde_json::json;
use sidelock_testkit::cluster::certificates::Certificates;
use sidelock_testkit::cluster::test_cluster::TestCluster;
use sidelock_testkit::cluster::token_signer::{ISSUER, POD, Signer};
use sidelock_testkit::cluster::wait::until;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_projected_token_identifies_a_sidecar() {
    let (signer, forger) = (Signer::new("k1"), Signer::new("k1"));
    let certificates = Certificates::default();
    let jwks = certificates.path("jwks.json");
    std::fs::write(&jwks, &signer.jwks).expect("written");
    let rules = certificates.path("rules.yaml");
    let text =
        format!("rules: [{{identities: [\"{POD}\"], prefixes: [\"shop/\"], may: [read, claim]}}]");
    std::fs::write(&rules, text).expect("written");
    let (jwks, rules) = (jwks.display().to_string(), rules.display().to_string());
    let more = [
        "--rules",
        &rules,
        "--token-jwks",
        &jwks,
        "--token-issuer",
        ISSUER,
    ];
    let cluster = TestCluster::of(3)
        .tls(certificates)
        .flags(&more)
        .start_ready()
        .await;

    let token = cluster.certificates().path("token");
    for wrong in [
        signer.token(ISSUER, "another", 3_600),
        signer.token("https://elsewhere", "sidelock", 3_600),
        signer.token(ISSUER, "sidelock", -3_600),
        forger.token(ISSUER, "sidelock", 3_600),
        "nonsense".to_owned(),
    ] {
        std::fs::write(&token, &wrong).expect("written");
        let pod = cluster.pod().tcp().token(&token).start_live().await;
        let (status, problem) = pod.claim("c1", "shop/1").await;
        assert_eq!(
            (status, &problem["code"]),
            (503, &json!("credentials-refused")),
            "{wrong}: {problem}"
        );
        let detail = problem["detail"].as_str().unwrap_or_default();
        assert!(detail.contains("--token-file"), "{detail}");
        assert_eq!(pod.session().await, None);
    }
    std::fs::write(&token, signer.token(ISSUER, "sidelock", 3_600)).expect("written");
    let pod = cluster.pod().tcp().token(&token).start_live().await;
    until("a session", async || pod.session().await).await;
    assert_eq!(pod.claim("c1", "shop/1").await.0, 201);
    assert_eq!(pod.claim("c2", "bank/1").await.0, 403);
    let path = "/v1/locks/shop%2F1?consistency=linearizable";
    let (_, lock) = pod.request(Method::GET, path, None).await;
    assert!(lock["holders"][0].to_string().contains(POD), "{lock}");
}
