//! Sidecars that identify themselves with a token instead of a certificate.

use jsonwebtoken::jwk::{Jwk, JwkSet};
use jsonwebtoken::{Algorithm, EncodingKey, Header, encode};
use reqwest::Method;
use serde_json::json;
use sidelock::platform::clock;
use sidelock_testkit::cluster::certificates::Certificates;
use sidelock_testkit::cluster::test_cluster::TestCluster;
use sidelock_testkit::cluster::wait::until;

pub const ISSUER: &str = "https://kubernetes.default.svc";
pub const POD: &str = "system:serviceaccount:shop:till";

/// Signs tokens like a Kubernetes API server.
pub struct Signer {
    key: EncodingKey,
    key_id: &'static str,
    pub jwks: String,
}

impl Signer {
    pub fn new(key_id: &'static str) -> Self {
        let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        let key = EncodingKey::from_ec_der(pair.serialized_der());
        let mut jwk = Jwk::from_encoding_key(&key, Algorithm::ES256).expect("a public key");
        jwk.common.key_id = Some(key_id.to_owned());
        let set = JwkSet { keys: vec![jwk] };
        Self {
            key,
            key_id,
            jwks: serde_json::to_string(&set).expect("JSON"),
        }
    }

    pub fn token(&self, issuer: &str, audience: &str, valid_s: i64) -> String {
        let now = i64::try_from(clock::unix_nanos() / 1_000_000_000).expect("before 2262");
        let mut header = Header::new(Algorithm::ES256);
        header.kid = Some(self.key_id.to_owned());
        let claims = json!({
            "iss": issuer, "aud": [audience], "sub": POD, "exp": now + valid_s, "nbf": now - 3_600,
        });
        encode(&header, &claims, &self.key).expect("a token")
    }
}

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
