//! Tests of pods that get no sidecar, because they request none or because it would not work. They stay unchanged.

use serde_json::{Value, json};
use sidelock::injector::decision::InjectionOutcome;

use crate::support::{
    annotated_pod, assert_skipped, injected_with, named, option, pod, review, settings, sidecar,
    submit, version,
};

fn outcome(pod: &Value, namespace: &str) -> InjectionOutcome {
    let reviewed = submit(&review(pod, namespace), &settings());
    if reviewed.outcome != InjectionOutcome::Injected {
        assert_eq!(reviewed.patch, [json!(null); 0]);
        assert_eq!(reviewed.pod, *pod);
    }
    reviewed.outcome
}

#[test]
fn the_label_of_the_pod_overrides_that_of_the_namespace() {
    assert_eq!(
        outcome(&pod(Some("true")), "shop"),
        InjectionOutcome::Injected
    );
    assert_eq!(
        outcome(&pod(Some("false")), "shop"),
        InjectionOutcome::NotApplicable
    );
    // The namespace has the label, because otherwise the API server would not call the webhook.
    assert_eq!(outcome(&pod(None), "shop"), InjectionOutcome::Injected);
    // The annotation with the same name has no effect.
    let annotated = annotated_pod("sidelock.dev/inject", "false");
    assert_eq!(outcome(&annotated, "shop"), InjectionOutcome::Injected);
}

#[test]
fn pods_of_the_injector_and_of_kubernetes_get_no_sidecar() {
    for namespace in ["sidelock", "kube-system"] {
        assert_eq!(
            outcome(&pod(None), namespace),
            InjectionOutcome::NotApplicable
        );
        let reviewed = submit(&review(&pod(None), namespace), &settings());
        assert_eq!(reviewed.warnings, [""; 0]);
        // A pod with the label gets a warning.
        let reviewed = submit(&review(&pod(Some("true")), namespace), &settings());
        assert_eq!(reviewed.outcome, InjectionOutcome::NotApplicable);
        assert!(reviewed.warnings[0].contains(namespace));
    }
    assert_eq!(
        outcome(&pod(None), "sidelock-apps"),
        InjectionOutcome::Injected
    );
}

#[test]
fn the_namespace_may_be_missing_in_the_request() {
    let mut original = pod(Some("true"));
    original["metadata"]["namespace"] = json!("kube-system");
    let mut review = review(&original, "");
    assert_eq!(
        submit(&review, &settings()).outcome,
        InjectionOutcome::NotApplicable
    );
    review["request"]["object"]["metadata"]["namespace"] = json!("shop");
    let reviewed = submit(&review, &settings());
    assert_eq!(option(&reviewed.pod, "--name-prefix"), Some("shop/"));
}

#[test]
fn only_the_creation_of_pods_is_changed() {
    for (key, value) in [
        ("operation", json!("UPDATE")),
        ("operation", json!("DELETE")),
        ("subResource", json!("ephemeralcontainers")),
        (
            "kind",
            json!({"group": "apps", "version": "v1", "kind": "Deployment"}),
        ),
    ] {
        let mut review = review(&pod(Some("true")), "shop");
        review["request"][key] = value;
        let reviewed = submit(&review, &settings());
        assert_eq!(reviewed.outcome, InjectionOutcome::NotApplicable);
        assert_eq!(reviewed.patch, [json!(null); 0]);
        assert_eq!(reviewed.warnings, [""; 0]);
    }
}

#[test]
fn sidecars_need_a_kubernetes_version_with_native_sidecars() {
    let mut settings = settings();
    for old in ["1.28", "1.27", "1.9"] {
        settings.kubernetes_version = Some(version(old));
        assert_skipped(
            &pod(Some("true")),
            &settings,
            &format!("Kubernetes is {old}"),
        );
    }
    settings.kubernetes_version = None;
    assert_skipped(&pod(Some("true")), &settings, "not known yet");
    for new in ["1.29", "1.30", "1.36"] {
        settings.kubernetes_version = Some(version(new));
        injected_with(&pod(Some("true")), &settings);
    }
}

#[test]
fn a_pod_with_host_network_gets_a_sidecar_only_with_a_socket() {
    let mut original = pod(Some("true"));
    original["spec"]["hostNetwork"] = json!(true);
    original["spec"]["dnsPolicy"] = json!("ClusterFirstWithHostNet");
    assert_skipped(&original, &settings(), "sidelock.dev/socket");

    original["metadata"]["annotations"] = json!({"sidelock.dev/socket": "true"});
    let pod = injected_with(&original, &settings());
    let sidecar = sidecar(&pod);
    // The sidecar uses no port, because a second such pod on the machine would need the same.
    assert_eq!(option(&pod, "--admin"), None);
    assert_eq!(option(&pod, "--http"), Some("none"));
    assert!(sidecar.get("ports").is_none());
    let socket = option(&pod, "--socket").expect("an option");
    let command = sidecar["startupProbe"]["exec"]["command"]
        .as_array()
        .expect("a list");
    assert!(
        command.contains(&json!(format!("unix:{socket}"))),
        "{command:?}"
    );
    assert!(sidecar["livenessProbe"]["exec"].is_object());
    named(&pod["spec"]["volumes"], "sidelock-socket");

    original["spec"]["dnsPolicy"] = json!("ClusterFirst");
    let reviewed = submit(&review(&original, "shop"), &settings());
    assert_eq!(reviewed.outcome, InjectionOutcome::Injected);
    assert!(reviewed.warnings[0].contains("ClusterFirstWithHostNet"));
}

/// Words of the expected warning, and a change to the `spec` of a valid pod.
type Case<'a> = (&'a str, &'a dyn Fn(&mut Value));

#[test]
fn a_pod_that_conflicts_with_the_sidecar_stays_unchanged() {
    let changed = |change: &dyn Fn(&mut Value)| {
        let mut pod = pod(Some("true"));
        change(&mut pod["spec"]);
        pod
    };
    let cases: [Case<'_>; 8] = [
        ("container named sidelock", &|spec| {
            spec["containers"][0]["name"] = json!("sidelock")
        }),
        ("container named sidelock", &|spec| {
            spec["initContainers"] = json!([{"name": "sidelock"}]);
        }),
        ("volume named sidelock-state", &|spec| {
            spec["volumes"] = json!([{"name": "sidelock-state"}]);
        }),
        ("port 5625", &|spec| {
            spec["containers"][0]["ports"] = json!([{"containerPort": 5625}])
        }),
        ("port 5628", &|spec| {
            spec["initContainers"] = json!([{"name": "a", "ports": [{"containerPort": 5628}]}]);
        }),
        ("Windows", &|spec| spec["os"] = json!({"name": "windows"})),
        ("Windows", &|spec| {
            spec["nodeSelector"] = json!({"kubernetes.io/os": "windows"})
        }),
        ("cannot read the pod: invalid type: string", &|spec| {
            spec["containers"][0]["env"] = json!("A=1");
        }),
    ];
    for (words, change) in cases {
        assert_skipped(&changed(change), &settings(), words);
    }
}

/// A kubelet runs static pods from files. The API server only has copies.
#[test]
fn copies_of_static_pods_stay_unchanged() {
    let mirror = annotated_pod("kubernetes.io/config.mirror", "abc");
    assert_eq!(outcome(&mirror, "shop"), InjectionOutcome::NotApplicable);
}

const OS: &str = "kubernetes.io/os";
const BETA_OS: &str = "beta.kubernetes.io/os";
const WINDOWS_BUILD: &str = "node.kubernetes.io/windows-build";

fn pod_with(field: &str, value: Value) -> Value {
    let mut pod = pod(Some("true"));
    pod["spec"][field] = value;
    pod
}

fn pod_that_requires_one_of(terms: &[Value]) -> Value {
    let required = json!({"nodeSelectorTerms": terms});
    let affinity = json!({"requiredDuringSchedulingIgnoredDuringExecution": required});
    pod_with("affinity", json!({"nodeAffinity": affinity}))
}

fn term(key: &str, operator: &str, values: &[&str]) -> Value {
    json!({"matchExpressions": [
        {"key": "disk", "operator": "Exists"},
        {"key": key, "operator": operator, "values": values},
    ]})
}

#[test]
fn a_pod_that_can_run_only_on_windows_stays_unchanged() {
    for pod in [
        pod_with("nodeSelector", json!({BETA_OS: "windows"})),
        pod_with("nodeSelector", json!({WINDOWS_BUILD: "10.0.20348"})),
        pod_that_requires_one_of(&[term(OS, "In", &["windows"])]),
        pod_that_requires_one_of(&[term(OS, "NotIn", &["linux"])]),
        pod_that_requires_one_of(&[term(WINDOWS_BUILD, "Exists", &[])]),
        pod_that_requires_one_of(&[
            term(BETA_OS, "In", &["windows"]),
            term(WINDOWS_BUILD, "In", &["10.0.20348"]),
        ]),
    ] {
        assert_skipped(&pod, &settings(), "Windows");
    }
}

#[test]
fn a_pod_that_can_run_on_linux_gets_a_sidecar() {
    let windows = term(OS, "In", &["windows"]);
    let preferred = json!([{"weight": 1, "preference": windows}]);
    let preferred = json!({"preferredDuringSchedulingIgnoredDuringExecution": preferred});
    let name = json!({"key": "metadata.name", "operator": "In", "values": ["a"]});
    for pod in [
        pod_with("nodeSelector", json!({OS: "linux", "team": "windows"})),
        pod_with("affinity", json!({"nodeAffinity": preferred})),
        pod_with("affinity", json!({"nodeAffinity": null})),
        pod_that_requires_one_of(&[]),
        pod_that_requires_one_of(&[term(OS, "In", &["windows", "linux"])]),
        pod_that_requires_one_of(&[term(OS, "NotIn", &["windows"])]),
        pod_that_requires_one_of(&[term(OS, "Exists", &[])]),
        pod_that_requires_one_of(&[term(WINDOWS_BUILD, "DoesNotExist", &[])]),
        pod_that_requires_one_of(&[term(WINDOWS_BUILD, "NotIn", &["10.0.17763"])]),
        pod_that_requires_one_of(&[windows, json!({"matchFields": [name]})]),
    ] {
        assert_eq!(outcome(&pod, "shop"), InjectionOutcome::Injected, "{pod}");
    }
}
