//! Claims that must survive everything that happens to the cluster, with the same tokens.

use serde_json::Value;
use sidelock_testkit::cluster::pod::Pod;

/// The tokens of the claims `c0`, `c1` and so on.
pub struct Held(Vec<Value>);

impl Held {
    /// Claims `lock-0`, `lock-1` and so on.
    pub async fn take(pod: &Pod, count: usize) -> Self {
        let mut tokens = Vec::new();
        for number in 0..count {
            let (id, lock) = (format!("c{number}"), format!("lock-{number}"));
            tokens.push(pod.take(&id, &lock).await["token"].clone());
        }
        Self(tokens)
    }

    /// All claims must still be granted and safe.
    pub async fn check(&self, pod: &Pod) {
        for (number, token) in self.0.iter().enumerate() {
            let claim = pod.get(&format!("/v1/claims/c{number}")).await.body;
            assert_eq!(claim["state"], "granted", "{claim}");
            assert_eq!(claim["token"], *token, "{claim}");
            assert!(claim["safe_for_ms"].as_u64() > Some(0), "{claim}");
        }
    }
}
