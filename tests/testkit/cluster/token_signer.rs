//! Signs tokens like a Kubernetes API server.

use base64::prelude::{BASE64_URL_SAFE_NO_PAD as BASE64, Engine};
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING as ES256, EcdsaKeyPair, KeyPair};
use serde_json::json;
use sidelock_platform::clock;

pub const ISSUER: &str = "https://kubernetes.default.svc";
/// The subject of [`Signer::token`].
pub const POD: &str = "system:serviceaccount:shop:till";

pub struct Signer {
    key: EcdsaKeyPair,
    key_id: &'static str,
    pub jwks: String,
}

impl Signer {
    pub fn new(key_id: &'static str) -> Self {
        let random = SystemRandom::new();
        let stored = EcdsaKeyPair::generate_pkcs8(&ES256, &random).expect("a key");
        let key = EcdsaKeyPair::from_pkcs8(&ES256, stored.as_ref(), &random).expect("a key");
        // The first byte marks an uncompressed point.
        let (x, y) = key.public_key().as_ref()[1..].split_at(32);
        let (x, y) = (BASE64.encode(x), BASE64.encode(y));
        let jwk =
            json!({"kid": key_id, "alg": "ES256", "kty": "EC", "crv": "P-256", "x": x, "y": y});
        let jwks = json!({"keys": [jwk]}).to_string();
        Self { key, key_id, jwks }
    }

    pub fn token(&self, issuer: &str, audience: &str, valid_s: i64) -> String {
        let now = i64::try_from(clock::unix_nanos() / 1_000_000_000).expect("before 2262");
        self.sign(&json!({
            "iss": issuer, "aud": [audience], "sub": POD, "exp": now + valid_s, "nbf": now - 3_600,
        }))
    }

    pub fn sign(&self, claims: &serde_json::Value) -> String {
        let header = json!({"typ": "JWT", "alg": "ES256", "kid": self.key_id});
        let message = [&header, claims]
            .map(|part| BASE64.encode(part.to_string()))
            .join(".");
        let signature = self.key.sign(&SystemRandom::new(), message.as_bytes());
        format!(
            "{message}.{}",
            BASE64.encode(signature.expect("a signature"))
        )
    }
}
