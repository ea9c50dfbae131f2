//! Reads from a pod's node selector and node affinity whether it can run only on Windows machines.

use serde::Deserialize;

/// The kubelet sets both to `linux` or `windows`.
const OS_LABELS: [&str; 2] = ["kubernetes.io/os", "beta.kubernetes.io/os"];
/// Only Windows machines have this label.
const WINDOWS_BUILD_LABEL: &str = "node.kubernetes.io/windows-build";

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Affinity {
    node_affinity: Option<NodeAffinity>,
}

#[derive(Debug, Deserialize)]
struct NodeAffinity {
    #[serde(rename = "requiredDuringSchedulingIgnoredDuringExecution")]
    required: Option<NodeSelector>,
}

/// A machine must match one of the terms.
#[derive(Debug, Deserialize)]
struct NodeSelector {
    #[serde(rename = "nodeSelectorTerms")]
    terms: Option<Vec<NodeSelectorTerm>>,
}

/// A machine must meet all requirements.
#[derive(Debug, Deserialize)]
struct NodeSelectorTerm {
    #[serde(rename = "matchExpressions")]
    requirements: Option<Vec<LabelRequirement>>,
}

#[derive(Debug, Deserialize)]
struct LabelRequirement {
    key: String,
    operator: String,
    values: Option<Vec<String>>,
}

/// Whether only Windows machines have this label with this value.
pub(super) fn is_windows_label(key: &str, value: &str) -> bool {
    key == WINDOWS_BUILD_LABEL || (OS_LABELS.contains(&key) && value == "windows")
}

impl Affinity {
    /// A pod that only prefers Windows, or accepts Linux too, does not require it.
    pub(super) fn requires_windows(&self) -> bool {
        let affinity = self.node_affinity.as_ref();
        let terms = affinity.and_then(|it| it.required.as_ref()?.terms.as_deref());
        let terms = terms.unwrap_or_default();
        !terms.is_empty() && terms.iter().all(NodeSelectorTerm::requires_windows)
    }
}

impl NodeSelectorTerm {
    fn requires_windows(&self) -> bool {
        let mut requirements = self.requirements.iter().flatten();
        requirements.any(LabelRequirement::requires_windows)
    }
}

impl LabelRequirement {
    fn requires_windows(&self) -> bool {
        let has = |os: &str| self.values.iter().flatten().any(|value| value == os);
        let is_os = OS_LABELS.contains(&self.key.as_str());
        match self.operator.as_str() {
            "In" if is_os => has("windows") && !has("linux"),
            "NotIn" if is_os => has("linux"),
            "In" | "Exists" => self.key == WINDOWS_BUILD_LABEL,
            _ => false,
        }
    }
}
