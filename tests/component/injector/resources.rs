//! The sidecar's CPU and memory: the operator's defaults, Guaranteed pods, and pods with resources of their own.

use serde_json::{Value, json};
use sidelock::injector::resources::{CPU, MEMORY, ResourceRequirement, SidecarResources};
use sidelock::injector::settings::Settings;

use crate::support::{env_value, injected, injected_with, pod, review, settings, sidecar, submit};

/// Requests and limits of CPU and memory. An empty text keeps the default.
fn configured(amounts: [&str; 4]) -> Option<Settings> {
    let cpu = ResourceRequirement {
        request: CPU.parse(amounts[0]).ok(),
        limit: CPU.parse(amounts[1]).ok(),
    };
    let memory = ResourceRequirement {
        request: MEMORY.parse(amounts[2]).ok(),
        limit: MEMORY.parse(amounts[3]).ok(),
    };
    Some(Settings {
        resources: SidecarResources::configured(&cpu, &memory)?,
        ..settings()
    })
}

fn guaranteed_pod(annotations: &Value) -> Value {
    let mut pod = pod(Some("true"));
    pod["metadata"]["annotations"] = annotations.clone();
    pod["spec"]["containers"][0]["resources"] = json!({
        "requests": {"cpu": "1000m", "memory": "1Gi"},
        "limits": {"cpu": "1", "memory": "1024Mi"},
    });
    pod
}

fn exactly(cpu: &str, memory: &str) -> Value {
    let amounts = json!({"cpu": cpu, "memory": memory});
    json!({"requests": amounts, "limits": amounts})
}

#[test]
fn the_operator_sets_defaults_that_annotations_override() {
    let settings = configured(["50m", "100m", "256Mi", ""]).unwrap();
    let mut original = pod(Some("true"));
    assert_eq!(
        sidecar(&injected_with(&original, &settings))["resources"],
        json!({"requests": {"cpu": "50m", "memory": "256Mi"}, "limits": {"cpu": "100m", "memory": "256Mi"}})
    );
    original["metadata"]["annotations"] =
        json!({"sidelock.dev/cpu-request": "1", "sidelock.dev/memory-limit": "64Mi"});
    let pod = injected_with(&original, &settings);
    assert_eq!(sidecar(&pod)["resources"], exactly("1", "64Mi"));
    assert_eq!(configured(["2", "1", "", ""]), None);
}

#[test]
fn a_guaranteed_pod_stays_guaranteed() {
    for (defaults, annotations, expected) in [
        (["", "", "", ""], json!({}), exactly("200m", "128Mi")),
        (["300m", "", "", "1Gi"], json!({}), exactly("300m", "1Gi")),
        (["", "50m", "", ""], json!({}), exactly("50m", "128Mi")),
        (
            ["", "", "", ""],
            json!({"sidelock.dev/cpu-request": "1", "sidelock.dev/memory-limit": "64Mi"}),
            exactly("1", "64Mi"),
        ),
    ] {
        let pod = injected_with(
            &guaranteed_pod(&annotations),
            &configured(defaults).unwrap(),
        );
        assert_eq!(
            sidecar(&pod)["resources"],
            expected,
            "{defaults:?} {annotations}"
        );
    }
}

#[test]
fn an_annotation_that_ends_the_guarantee_counts_with_a_warning() {
    let original = guaranteed_pod(&json!({"sidelock.dev/memory-request": "64Mi"}));
    let reviewed = submit(&review(&original, "shop"), &settings());
    assert_eq!(
        sidecar(&reviewed.pod)["resources"],
        json!({"requests": {"cpu": "10m", "memory": "64Mi"}, "limits": {"memory": "128Mi"}})
    );
    assert!(matches!(&reviewed.warnings[..], [only] if only.contains("Guaranteed")));
}

#[test]
fn one_container_without_limits_makes_a_pod_burstable() {
    let mut original = guaranteed_pod(&json!({}));
    original["spec"]["initContainers"] = json!([{"name": "migrate"}]);
    assert_eq!(
        sidecar(&injected(&original))["resources"]["requests"]["cpu"],
        "10m"
    );
}

#[test]
fn a_sidecar_knows_when_it_shares_the_memory_limit_of_its_pod() {
    let share = |pod: &Value| {
        env_value(sidecar(&injected(pod)), "SIDELOCK_MEMORY_SHARE").map(str::to_owned)
    };
    let mut original = pod(Some("true"));
    assert_eq!(share(&original), None);
    original["spec"]["resources"] = json!({"limits": {"memory": "1Gi"}});
    assert_eq!(share(&original).as_deref(), Some("128Mi"));
    original["metadata"]["annotations"] = json!({"sidelock.dev/memory-limit": "64Mi"});
    assert_eq!(share(&original), None);
}
