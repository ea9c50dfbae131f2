//! The OpenTelemetry variables of injected sidecars.

use serde_json::json;
use sidelock::injector::settings::{Settings, TelemetrySettings};

use crate::support::{
    PEM, annotated_pod, env_value, injected, injected_with, named, names, pod, review, settings,
    sidecar, submit,
};

const ENDPOINT: &str = "OTEL_EXPORTER_OTLP_ENDPOINT";

fn with_collector() -> Settings {
    let variables = [
        (ENDPOINT, "https://otlp.example"),
        ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc"),
    ];
    Settings {
        telemetry: TelemetrySettings {
            variables: variables
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .into(),
            headers_secret: Some("otlp".to_owned()),
            ca: Some(PEM.to_owned()),
        },
        ..settings()
    }
}

#[test]
fn only_the_sidecar_gets_the_collector_and_an_optional_secret() {
    let pod = injected_with(&pod(None), &with_collector());
    assert_eq!(
        env_value(sidecar(&pod), ENDPOINT),
        Some("https://otlp.example")
    );
    assert_eq!(
        named(&sidecar(&pod)["env"], "OTEL_EXPORTER_OTLP_HEADERS")["valueFrom"]["secretKeyRef"],
        json!({"name": "otlp", "key": "headers", "optional": true})
    );
    assert_eq!(
        names(&pod["spec"]["containers"][0]["env"]),
        ["SIDELOCK_URL"]
    );
    let again = submit(&review(&pod, "shop"), &with_collector());
    assert!(again.patch.is_empty() && again.warnings.is_empty());
}

#[test]
fn another_collector_gets_nothing_of_the_default_one() {
    let own = "http://$(HOST_IP):4318";
    let pod = annotated_pod("sidelock.dev/otlp-endpoint", own);
    assert_eq!(injected_with(&pod, &with_collector()), injected(&pod));
    assert_eq!(env_value(sidecar(&injected(&pod)), ENDPOINT), Some(own));
    let silent = annotated_pod("sidelock.dev/otlp-endpoint", "none");
    let silent = injected_with(&silent, &with_collector());
    assert!(!silent.to_string().contains("OTEL_"));
}

#[test]
fn valid_annotations_override_and_invalid_ones_warn() {
    let unchanged = injected_with(&pod(None), &with_collector());
    for (name, valid, invalid, variable) in [
        ("otlp-endpoint", "http://own:4318", "own:4318", ENDPOINT),
        (
            "otlp-protocol",
            "http/protobuf",
            "udp",
            "OTEL_EXPORTER_OTLP_PROTOCOL",
        ),
        (
            "otlp-secret",
            "team-key",
            "Team_Key",
            "OTEL_EXPORTER_OTLP_HEADERS",
        ),
        ("trace-ratio", "0.25", "NaN", "OTEL_TRACES_SAMPLER_ARG"),
        ("service-name", "shop locks", "a\0b", "OTEL_SERVICE_NAME"),
    ] {
        let name = format!("sidelock.dev/{name}");
        let pod = injected_with(&annotated_pod(&name, valid), &with_collector());
        let entry = named(&sidecar(&pod)["env"], variable).to_string();
        assert!(entry.contains(valid), "{entry}");
        let refused = submit(
            &review(&annotated_pod(&name, invalid), "shop"),
            &with_collector(),
        );
        assert_eq!(sidecar(&refused.pod), sidecar(&unchanged));
        assert!(refused.warnings[0].contains(&name));
    }
}

#[test]
fn annotations_without_a_collector_cause_a_warning() {
    let pod = annotated_pod("sidelock.dev/trace-ratio", "1");
    let reviewed = submit(&review(&pod, "shop"), &settings());
    assert!(reviewed.warnings[0].contains("otlp-endpoint"));
}

#[test]
fn the_resource_names_the_workload_and_annotated_values_stay_text() {
    let mut pod = annotated_pod("resource.opentelemetry.io/team", "a,b=$(C)");
    let metadata = &mut pod["metadata"];
    metadata["annotations"]["resource.opentelemetry.io/service.name"] = json!("app");
    metadata["labels"]["pod-template-hash"] = json!("5d8f");
    metadata["ownerReferences"] = json!([{"kind": "ReplicaSet", "name": "web-5d8f"}]);
    let pod = injected_with(&pod, &with_collector());
    let attributes = env_value(sidecar(&pod), "OTEL_RESOURCE_ATTRIBUTES").unwrap();
    let end = ",k8s.replicaset.name=web-5d8f,k8s.deployment.name=web,team=a%2Cb%3D%24(C)";
    assert!(attributes.ends_with(end), "{attributes}");
}
