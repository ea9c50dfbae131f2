//! Copies the issuer and the keys of service account tokens into a config map, from which the nodes read them.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;

use super::kubernetes::{Kind, Kubernetes, own_labels, parse, text};
use super::retry::ProblemLog;
use super::workload::WorkloadArgs;
use sidelock_admin_client::exit::Failure;
use sidelock_config::duration;
use sidelock_platform::clock::{BootClock, Clock, Instant, unix_seconds};

/// While the API servers are replaced one after the other, some do not publish the newest key yet.
const ABSENT_KEY_RETENTION: Duration = Duration::from_secs(300);
/// Tokens of earlier issuers count for as long as their keys do.
const ISSUERS_MAX: usize = 4;
/// A change of this annotation makes the kubelet update the pod's files at once, not within a minute.
const CHANGED_ANNOTATION: &str = "sidelock.dev/token-keys-changed";
/// The kubelet must have seen the new config map by then.
const KUBELET_DELAY: Duration = Duration::from_secs(1);
const FETCH_ADVICE: &str =
    "If only their issuer serves them, set tokens.source=discovery and tokens.issuer";

#[derive(Debug, clap::Args)]
pub struct TokenArgs {
    /// Config map in which the keeper stores the issuer and the public keys for this Kubernetes cluster's service account
    /// tokens
    #[arg(long, value_name = "NAME", env = "SIDELOCK_KEEPER_TOKENS_CONFIG_MAP")]
    tokens_config_map: Option<String>,
    /// Time between two fetches of the keys. With 0s, only `prepare` fetches them
    #[arg(long, value_name = "TIME", env = "SIDELOCK_KEEPER_TOKENS_REFRESH", default_value = "5s",
          value_parser = duration::parse_min_hold)]
    tokens_refresh: Duration,
}

impl TokenArgs {
    pub const PROBLEM: &str = "cannot update the token keys";

    /// Stores exactly the keys that Kubernetes publishes now.
    pub async fn fetch(&self, kubernetes: &Kubernetes) -> Result<(), Failure> {
        let Some(name) = &self.tokens_config_map else {
            return Ok(());
        };
        let merger = &mut KeyMerger::new(Duration::ZERO);
        update(kubernetes, name, merger).await.map(drop)
    }

    /// Returns only if there is nothing to refresh.
    pub async fn keep_current(
        &self,
        kubernetes: &Kubernetes,
        workload: &WorkloadArgs,
        period: Duration,
    ) {
        let Some(name) = self
            .tokens_config_map
            .as_ref()
            .filter(|_| !self.tokens_refresh.is_zero())
        else {
            return;
        };
        let (mut problems, mut merger) =
            (ProblemLog::default(), KeyMerger::new(ABSENT_KEY_RETENTION));
        loop {
            let updated =
                problems.record(Self::PROBLEM, update(kubernetes, name, &mut merger).await);
            if updated == Some(true)
                && let Err(failure) = notify_kubelets(kubernetes, workload).await
            {
                tracing::warn!(
                    cause = failure.message,
                    "the nodes get the new token keys up to a minute later"
                );
            }
            sleep(updated.map_or(period, |_| self.tokens_refresh)).await;
        }
    }
}

/// Returns whether the config map has changed.
async fn update(
    kubernetes: &Kubernetes,
    name: &str,
    merger: &mut KeyMerger,
) -> Result<bool, Failure> {
    let (issuer, keys) = read_published(kubernetes).await.map_err(|failure| {
        Failure::unavailable(format!(
            "cannot fetch them: {}. {FETCH_ADVICE}",
            failure.message
        ))
    })?;
    let stored = kubernetes
        .get(Kind::ConfigMap, name)
        .await?
        .unwrap_or_default();
    let data = merger.merge(BootClock.now(), &stored["data"], &issuer, keys);
    if data == stored["data"] {
        return Ok(false);
    }
    let config_map = json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": name, "labels": own_labels()},
        "data": data,
    });
    let applied = kubernetes.apply(Kind::ConfigMap, name, &config_map).await;
    applied.map_err(|it| {
        Failure::unavailable(format!(
            "cannot write the config map {name}: {}",
            it.message
        ))
    })?;
    tracing::info!(issuer, "fetched the token keys");
    Ok(true)
}

async fn read_published(kubernetes: &Kubernetes) -> Result<(String, Vec<Value>), Failure> {
    let discovery = parse(
        &kubernetes
            .get_raw("/.well-known/openid-configuration")
            .await?,
    )?;
    let set = parse(&kubernetes.get_raw("/openid/v1/jwks").await?)?;
    let (issuer, keys) = (text(&discovery["issuer"]), items(&set["keys"]));
    // Nodes would admit nobody with such a file.
    match issuer.is_empty() || keys.is_empty() {
        true => Err(Failure::unavailable(
            "the API server names no issuer or no key",
        )),
        false => Ok((issuer.to_owned(), keys.to_vec())),
    }
}

async fn notify_kubelets(kubernetes: &Kubernetes, workload: &WorkloadArgs) -> Result<(), Failure> {
    sleep(KUBELET_DELAY).await;
    let workload = workload.read(kubernetes).await?.0.unwrap_or_default();
    let patch =
        json!({"metadata": {"annotations": {CHANGED_ANNOTATION: unix_seconds().to_string()}}});
    let mut result = Ok(());
    for node in workload.running_nodes() {
        result = result.and(
            kubernetes
                .patch(Kind::Pod, &workload.pod_name(node), &patch)
                .await,
        );
    }
    result
}

/// Decides on the content of the config map.
struct KeyMerger {
    retention: Duration,
    /// When each stored key was published last, or first found in the config map, by its id.
    last_seen: BTreeMap<String, Instant>,
}

impl KeyMerger {
    fn new(retention: Duration) -> Self {
        Self {
            retention,
            last_seen: BTreeMap::new(),
        }
    }

    /// `stored` and the result are the data of the config map.
    fn merge(
        &mut self,
        now: Instant,
        stored: &Value,
        issuer: &str,
        published: Vec<Value>,
    ) -> Value {
        let id_of = |key: &Value| key.get("kid").unwrap_or(key).to_string();
        let stored_set = parse(text(&stored["jwks.json"]).as_bytes()).unwrap_or_default();
        let stored_ids = Vec::from_iter(items(&stored_set["keys"]).iter().map(id_of));
        self.last_seen.retain(|id, _| stored_ids.contains(id));
        let mut keys = BTreeMap::new();
        for key in items(&stored_set["keys"]) {
            let last_seen = *self.last_seen.entry(id_of(key)).or_insert(now);
            if now.since(last_seen) < self.retention {
                keys.insert(id_of(key), key.clone());
            }
        }
        for key in published {
            self.last_seen.insert(id_of(&key), now);
            keys.insert(id_of(&key), key);
        }
        let mut issuers = vec![issuer];
        for earlier in [&stored["issuer"]]
            .into_iter()
            .chain(items(&stored_set["issuers"]))
            .map(text)
        {
            if !earlier.is_empty() && !issuers.contains(&earlier) && issuers.len() < ISSUERS_MAX {
                issuers.push(earlier);
            }
        }
        let set = json!({"keys": Vec::from_iter(keys.into_values()), "issuers": issuers});
        json!({"issuer": issuer, "jwks.json": set.to_string()})
    }
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(ids: &[&str]) -> Vec<Value> {
        ids.iter().map(|id| json!({"kid": id})).collect()
    }

    fn set_of(data: &Value) -> Value {
        serde_json::from_str(text(&data["jwks.json"])).expect("JSON")
    }

    #[test]
    fn a_key_stays_while_some_api_server_publishes_it() {
        let (mut merger, mut data) = (KeyMerger::new(ABSENT_KEY_RETENTION), Value::Null);
        for (second, published, expected) in [
            (0, keys(&["a"]), keys(&["a"])),
            (5, keys(&["b", "a"]), keys(&["a", "b"])),
            (10, keys(&["a"]), keys(&["a", "b"])),
            (300, keys(&["b"]), keys(&["a", "b"])),
            (310, keys(&["b"]), keys(&["b"])),
            (315, keys(&["b"]), keys(&["b"])),
        ] {
            let now = Instant::from_boot(Duration::from_secs(second));
            data = merger.merge(now, &data, "issuer", published);
            assert_eq!(
                set_of(&data),
                json!({"keys": expected, "issuers": ["issuer"]}),
                "{second}"
            );
        }
        assert_eq!(merger.last_seen.len(), 1);
    }

    #[test]
    fn earlier_issuers_stay_and_the_same_answer_changes_nothing() {
        let now = Instant::from_boot(Duration::ZERO);
        let merge = |stored: &Value, issuer| {
            KeyMerger::new(Duration::ZERO).merge(now, stored, issuer, keys(&["b"]))
        };
        let of_earlier_release =
            json!({"issuer": "1", "jwks.json": json!({"keys": keys(&["a"])}).to_string()});
        let data = merge(&of_earlier_release, "2");
        assert_eq!(
            set_of(&data),
            json!({"keys": keys(&["b"]), "issuers": ["2", "1"]})
        );
        assert_eq!(merge(&data, "2"), data);
        let data = ["3", "2", "4", "5"]
            .into_iter()
            .fold(data, |data, issuer| merge(&data, issuer));
        assert_eq!(set_of(&data)["issuers"], json!(["5", "4", "2", "3"]));
    }
}
