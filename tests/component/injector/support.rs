//! Plays the API server: sends reviews to the webhook and applies the patches that it returns.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use sidelock::injector::admission;
use sidelock::injector::admission::AdmissionRequest;
use sidelock::injector::decision::{InjectionOutcome, decide};
use sidelock::injector::kubernetes_version::KubernetesVersion;
use sidelock::injector::resources::SidecarResources;
use sidelock::injector::settings::{CaSource, DefaultPortExclusions, Settings, TelemetrySettings};

pub const PEM: &str = "-----BEGIN CERTIFICATE-----\nMAA=\n-----END CERTIFICATE-----\n";
pub const SAFE_TO_EVICT: &str = "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes";

pub fn settings() -> Settings {
    Settings {
        image: "registry.example/sidelock:0.1.0".to_owned(),
        core_addresses: (0..3)
            .map(|n| format!("core-{n}.cores.sidelock.svc.cluster.local:5626"))
            .collect(),
        injector_namespace: "sidelock".to_owned(),
        shared_prefixes: Vec::new(),
        ca_source: Some(CaSource::Inline(PEM.to_owned())),
        token_audience: Some("sidelock".to_owned()),
        kubernetes_version: Some(version("1.31")),
        default_exclusions: DefaultPortExclusions::default(),
        annotates_for_linkerd: true,
        sets_seccomp_profile: true,
        trace_url: None,
        pull_secrets: Vec::new(),
        telemetry: TelemetrySettings::default(),
        resources: SidecarResources::default(),
        blocks_host_network: false,
    }
}

pub fn version(text: &str) -> KubernetesVersion {
    text.parse().expect("a version")
}

/// A pod with one container. `label` is the value of the label `sidelock.dev/inject`.
pub fn pod(label: Option<&str>) -> Value {
    let mut pod = json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"generateName": "web-", "labels": {"app": "web"}},
        "spec": {"containers": [{"name": "app", "image": "registry.example/app:1"}]},
    });
    if let Some(label) = label {
        pod["metadata"]["labels"]["sidelock.dev/inject"] = json!(label);
    }
    pod
}

/// A pod that requests a sidecar and has this annotation.
pub fn annotated_pod(name: &str, value: &str) -> Value {
    let mut pod = pod(Some("true"));
    pod["metadata"]["annotations"] = json!({ name: value });
    pod
}

/// The AdmissionReview for the creation of the pod.
pub fn review(pod: &Value, namespace: &str) -> Value {
    json!({
        "apiVersion": "admission.k8s.io/v1",
        "kind": "AdmissionReview",
        "request": {
            "uid": "705ab4f5-6393-11e8-b7cc-42010a800002",
            "kind": {"group": "", "version": "v1", "kind": "Pod"},
            "resource": {"group": "", "version": "v1", "resource": "pods"},
            "requestKind": {"group": "", "version": "v1", "kind": "Pod"},
            "namespace": namespace,
            "operation": "CREATE",
            "userInfo": {"username": "system:serviceaccount:kube-system:replicaset-controller"},
            "object": pod,
            "oldObject": null,
            "dryRun": false,
            "options": {"apiVersion": "meta.k8s.io/v1", "kind": "CreateOptions"},
        },
    })
}

#[derive(Debug)]
pub struct Reviewed {
    /// The pod after the patch.
    pub pod: Value,
    pub warnings: Vec<String>,
    pub outcome: InjectionOutcome,
    /// The operations of the patch.
    pub patch: Vec<Value>,
}

/// Sends a review to the webhook and applies the patch. Checks that the response is valid and admits the pod.
pub fn submit(review: &Value, settings: &Settings) -> Reviewed {
    let request = AdmissionRequest::parse(review.to_string().as_bytes()).expect("a review");
    let decision = decide(&request, settings);
    let bytes = admission::encode_response(&request.uid, &decision.patch, &decision.warnings);
    let reply: Value = serde_json::from_slice(&bytes).expect("the response is JSON");
    assert_eq!(reply["apiVersion"], "admission.k8s.io/v1");
    assert_eq!(reply["kind"], "AdmissionReview");
    let response = &reply["response"];
    assert_eq!(response["uid"], review["request"]["uid"]);
    assert_eq!(response["allowed"], true);
    let mut pod = review["request"]["object"].clone();
    let mut operations = Vec::new();
    if let Some(patch) = response.get("patch") {
        assert_eq!(response["patchType"], "JSONPatch");
        let patch = patch.as_str().expect("the patch is text");
        let patch = STANDARD.decode(patch).expect("the patch is base64");
        operations = serde_json::from_slice(&patch).expect("the patch is a list");
        let patch: json_patch::Patch = serde_json::from_slice(&patch).expect("a patch");
        json_patch::patch(&mut pod, &patch).expect("the patch applies");
    }
    Reviewed {
        pod,
        warnings: decision.warnings,
        outcome: decision.outcome,
        patch: operations,
    }
}

/// The pod with its sidecar. There must be no warnings.
pub fn injected(pod: &Value) -> Value {
    injected_with(pod, &settings())
}

pub fn injected_with(pod: &Value, settings: &Settings) -> Value {
    let reviewed = submit(&review(pod, "shop"), settings);
    assert_eq!(
        reviewed.outcome,
        InjectionOutcome::Injected,
        "{:?}",
        reviewed.warnings
    );
    assert_eq!(reviewed.warnings, [""; 0]);
    reviewed.pod
}

/// Checks that the pod stays unchanged, and that the only warning contains `words`.
pub fn assert_skipped(pod: &Value, settings: &Settings, words: &str) {
    let reviewed = submit(&review(pod, "shop"), settings);
    assert_eq!(reviewed.outcome, InjectionOutcome::Skipped);
    assert_eq!(reviewed.pod, *pod);
    let [warning] = &reviewed.warnings[..] else {
        panic!("{:?}", reviewed.warnings);
    };
    assert!(warning.starts_with("sidelock: no sidecar"), "{warning}");
    assert!(warning.contains(words), "{warning}");
}

/// The names of the elements of a list.
pub fn names(list: &Value) -> Vec<&str> {
    let names = list.as_array().expect("a list").iter();
    names
        .map(|it| it["name"].as_str().expect("a name"))
        .collect()
}

/// The element with this name.
pub fn named<'a>(list: &'a Value, name: &str) -> &'a Value {
    let mut elements = list.as_array().expect("a list").iter();
    let found = elements.find(|it| it["name"] == name);
    found.unwrap_or_else(|| panic!("no {name} in {list:#}"))
}

/// The sidecar of a pod.
pub fn sidecar(pod: &Value) -> &Value {
    named(&pod["spec"]["initContainers"], "sidelock")
}

/// The value after an option on the sidecar's command line.
pub fn option<'a>(pod: &'a Value, name: &str) -> Option<&'a str> {
    let args = sidecar(pod)["args"].as_array().expect("a list");
    let index = args.iter().position(|arg| arg == name)?;
    args[index + 1].as_str()
}

/// The value of an environment variable of a container.
pub fn env_value<'a>(container: &'a Value, name: &str) -> Option<&'a str> {
    let mut variables = container["env"].as_array()?.iter();
    variables.find(|it| it["name"] == name)?["value"].as_str()
}
