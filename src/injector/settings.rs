//! The operator's settings for the sidecars of all pods.

use std::collections::BTreeMap;

use super::kubernetes_version::KubernetesVersion;
use super::resources::SidecarResources;

/// The sidecar's port for probes and metrics.
pub(super) const ADMIN_PORT: u16 = 5628;
/// The ports on which every sidecar listens.
pub(super) const SIDECAR_PORTS: [u16; 2] = [5625, ADMIN_PORT];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// The container image of the sidecars. Its entry point must be `sidelock`.
    pub image: String,
    /// The nodes of the Sidelock cluster, `HOST:PORT` each.
    pub core_addresses: Vec<String>,
    /// Pods in the injector's own namespace get no sidecar, because the cluster must be able to start without the injector.
    pub injector_namespace: String,
    /// Lock names that start with one of these do not get the prefix of the pod's namespace.
    pub shared_prefixes: Vec<String>,
    /// The authorities that sign the certificates of the nodes. Without them, sidecars connect without TLS and send no token.
    pub ca_source: Option<CaSource>,
    /// The audience of the service account tokens with which sidecars identify themselves. `None`: no tokens.
    pub token_audience: Option<String>,
    /// The version of the API server. `None` until it is known.
    pub kubernetes_version: Option<KubernetesVersion>,
    /// The ports that the service mesh excludes by default.
    pub default_exclusions: DefaultPortExclusions,
    /// Whether pods get Linkerd's lists of ports. A list on a pod hides that of its namespace.
    pub annotates_for_linkerd: bool,
    /// Whether sidecars name a seccomp profile. OpenShift refuses that in pods with an older constraint, such as `anyuid`.
    pub sets_seccomp_profile: bool,
    /// Secrets for pulling `image`, in the namespace of the pod.
    pub pull_secrets: Vec<String>,
    /// The link from the sidecar's web page to a trace.
    pub trace_url: Option<String>,
    pub telemetry: TelemetrySettings,
    /// For pods without annotations of their own.
    pub resources: SidecarResources,
    /// Whether the nodes' network policy admits only pods, and so not those that use the address of their machine.
    pub blocks_host_network: bool,
}

impl Settings {
    /// The ports of the nodes.
    pub(super) fn core_ports(&self) -> Vec<u16> {
        let port = |address: &String| address.rsplit_once(':')?.1.parse().ok();
        self.core_addresses.iter().filter_map(port).collect()
    }
}

/// Where sidecars send traces and metrics.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TelemetrySettings {
    /// `OTEL_` variables. Sidecars get them only if one names an endpoint.
    pub variables: BTreeMap<String, String>,
    /// A secret in the namespace of the pod, with the headers for the collector.
    pub headers_secret: Option<String>,
    /// The authorities of the collector, as PEM.
    pub ca: Option<String>,
}

/// The source from which a pod gets the certificate authorities of the Sidelock cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CaSource {
    /// This PEM text is copied into an annotation of the pod.
    Inline(String),
    /// The key `ca.crt` of the config map with this name. It must exist in the namespace of the pod.
    ConfigMap(String),
}

/// Lists of ports in the syntax of the mesh, such as `25,4567-4568`. Empty if the mesh excludes none by default.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DefaultPortExclusions {
    /// For connections from the pod.
    pub outbound: String,
    /// For connections to the pod.
    pub inbound: String,
}
