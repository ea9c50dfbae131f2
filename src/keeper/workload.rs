//! The StatefulSet of the nodes and its pods, as the keeper needs them.

use std::collections::BTreeMap;

use serde_json::Value;

use super::kubernetes::{Kind, Kubernetes, ListVersion, text};
use sidelock_admin_client::exit::Failure;

/// Tells the keeper's pause from an operator's own `OnDelete`.
pub const PAUSED_ANNOTATION: &str = "sidelock.dev/paused";

#[derive(Debug, clap::Args)]
pub struct WorkloadArgs {
    /// StatefulSet of the nodes. Its pod NAME-0 is node 1
    #[arg(long, value_name = "NAME", env = "SIDELOCK_KEEPER_STATEFULSET")]
    statefulset: String,
    /// Label selector of its pods
    #[arg(long, value_name = "TEXT", env = "SIDELOCK_KEEPER_SELECTOR")]
    selector: String,
}

#[derive(Debug, Default)]
pub struct Workload {
    pub name: String,
    pub replicas: u16,
    /// Whether some pods still have to get the newest template.
    pub is_rolling: bool,
    pub updates: Updates,
    /// By node id. Includes pods above `replicas` that have not stopped yet.
    pub pods: BTreeMap<u16, Pod>,
}

/// Who restarts pods when their template changes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Updates {
    #[default]
    Rolling,
    /// The keeper has paused them.
    Paused,
    /// An operator steers them, with a partition or with `OnDelete`. Or Kubernetes has not seen the StatefulSet yet.
    Manual,
}

#[derive(Debug, Clone, Default)]
pub struct Pod {
    pub uid: String,
    pub is_running: bool,
    /// False for a pod that is stopping.
    pub is_ready: bool,
    /// Whether it has an old template. False for a pod that is stopping.
    pub is_outdated: bool,
}

impl WorkloadArgs {
    /// Returns `None` if there is no StatefulSet, and the lists to watch.
    pub async fn read(
        &self,
        kubernetes: &Kubernetes,
    ) -> Result<(Option<Workload>, [ListVersion; 2]), Failure> {
        let (set, of_set) = kubernetes
            .list_named(Kind::StatefulSet, &self.statefulset)
            .await?;
        let (pods, of_pods) = kubernetes.list_labelled(Kind::Pod, &self.selector).await?;
        let workload = set.map(|set| Workload::new(&set, &pods));
        Ok((workload, [of_set, of_pods]))
    }
}

impl Workload {
    fn new(set: &Value, pods: &[Value]) -> Self {
        let name = text(&set["metadata"]["name"]);
        let newest = text(&set["status"]["updateRevision"]);
        let strategy = &set["spec"]["updateStrategy"];
        let has_partition = strategy["rollingUpdate"]["partition"].as_u64() > Some(0);
        let is_marked = set["metadata"]["annotations"][PAUSED_ANNOTATION].is_string();
        let node_of = |pod: &Value| {
            let ordinal = text(&pod["metadata"]["name"]).strip_prefix(name)?;
            ordinal
                .strip_prefix('-')?
                .parse::<u16>()
                .ok()?
                .checked_add(1)
        };
        let pods = pods
            .iter()
            .filter_map(|pod| Some((node_of(pod)?, Pod::new(pod, newest))));
        let replicas = set["spec"]["replicas"].as_u64().unwrap_or(0);
        Self {
            name: name.to_owned(),
            replicas: replicas.try_into().unwrap_or(u16::MAX),
            is_rolling: text(&set["status"]["currentRevision"]) != newest,
            updates: match text(&strategy["type"]) {
                _ if newest.is_empty() || has_partition => Updates::Manual,
                "RollingUpdate" => Updates::Rolling,
                _ if is_marked => Updates::Paused,
                _ => Updates::Manual,
            },
            pods: pods.collect(),
        }
    }

    pub fn pod_name(&self, node: u16) -> String {
        format!("{}-{}", self.name, node - 1)
    }

    pub fn running_nodes(&self) -> impl Iterator<Item = u16> {
        let running = self.pods.iter().filter(|(_, pod)| pod.is_running);
        running.map(|(node, _)| *node)
    }

    pub fn is_ready(&self, node: u16) -> bool {
        self.pods.get(&node).is_some_and(|pod| pod.is_ready)
    }

    /// The nodes that are missing, stopping or not ready, lowest first.
    pub fn down_nodes(&self) -> Vec<u16> {
        let nodes = 1..=self.replicas;
        nodes.filter(|node| !self.is_ready(*node)).collect()
    }
}

impl Pod {
    fn new(pod: &Value, newest_revision: &str) -> Self {
        let (metadata, status) = (&pod["metadata"], &pod["status"]);
        let stays = metadata["deletionTimestamp"].is_null();
        let mut conditions = status["conditions"].as_array().into_iter().flatten();
        Self {
            uid: text(&metadata["uid"]).to_owned(),
            is_running: status["phase"] == "Running",
            is_ready: stays && conditions.any(|it| it["type"] == "Ready" && it["status"] == "True"),
            is_outdated: stays && metadata["labels"]["controller-revision-hash"] != newest_revision,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn set(strategy: &Value, annotations: &Value) -> Value {
        json!({
            "metadata": {"name": "core", "annotations": annotations},
            "spec": {"replicas": 3, "updateStrategy": strategy},
            "status": {"currentRevision": "old", "updateRevision": "new"},
        })
    }

    #[test]
    fn only_the_keepers_own_pause_counts_as_paused() {
        let (marked, on_delete) = (
            json!({PAUSED_ANNOTATION: "true"}),
            json!({"type": "OnDelete"}),
        );
        let rolling =
            |partition| json!({"type": "RollingUpdate", "rollingUpdate": {"partition": partition}});
        for (set, expected) in [
            (set(&rolling(0), &Value::Null), Updates::Rolling),
            (set(&rolling(2), &Value::Null), Updates::Manual),
            (set(&on_delete, &marked), Updates::Paused),
            (set(&on_delete, &Value::Null), Updates::Manual),
        ] {
            assert_eq!(Workload::new(&set, &[]).updates, expected, "{set}");
        }
    }

    #[test]
    fn a_pod_that_is_stopping_or_missing_is_down() {
        let pod = |name: &str, deleted: Option<&str>| {
            json!({
                "metadata": {"name": name, "deletionTimestamp": deleted},
                "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]},
            })
        };
        let pods = [
            pod("core-0", None),
            pod("core-1", Some("now")),
            pod("core-x-2", None),
        ];
        let workload = Workload::new(&set(&Value::Null, &Value::Null), &pods);
        assert_eq!(workload.down_nodes(), [2, 3]);
        assert_eq!(workload.running_nodes().collect::<Vec<_>>(), [1, 2]);
    }
}
