//! The OpenTelemetry variables of a sidecar: the operator's settings, the annotations that override them, and the attributes
//! that name the pod.

use std::collections::BTreeMap;

use axum::http::Uri;
use serde_json::{Value, json};

use super::annotations::{
    OTLP_CA, OTLP_ENDPOINT, OTLP_PROTOCOL, OTLP_SECRET, SERVICE_NAME, TRACE_RATIO,
};
use super::pod::Pod;
use super::settings::TelemetrySettings;
use super::warnings::Warnings;

/// Where the sidecar finds the collector's authorities, as `ca.pem`.
pub(super) const CA_DIR: &str = "/var/run/secrets/sidelock-otlp";
pub(super) const ATTRIBUTES_VARIABLE: &str = "OTEL_RESOURCE_ATTRIBUTES";
/// The key of the headers in their secret.
const SECRET_KEY: &str = "headers";
/// OpenTelemetry's convention for annotations that become attributes.
const ATTRIBUTE_PREFIX: &str = "resource.opentelemetry.io/";
/// These describe the app, not its sidecar.
const APP_ATTRIBUTES: [&str; 3] = ["service.name", "service.version", "service.instance.id"];
/// With these limits, no variable reaches the 128 KiB at which Linux refuses to start a program.
const VALUE_BYTES_MAX: usize = 1_024;
const ATTRIBUTES_MAX: usize = 32;

/// The settings for the sidecar of this pod, or `None` if it exports nothing.
pub(super) fn for_pod(
    pod: &Pod<'_>,
    defaults: &TelemetrySettings,
    warnings: &mut Warnings,
) -> Option<TelemetrySettings> {
    let mut read = |name: &str, is_valid: fn(&str) -> bool, expected: &str| {
        let text = pod.annotation(name)?.trim();
        if !is_valid(text) {
            warnings.add_invalid(name, text, format_args!("expected {expected}"));
            return None;
        }
        Some(text)
    };
    let mut settings = defaults.clone();
    match read(
        OTLP_ENDPOINT,
        is_endpoint,
        "an http:// or https:// URL, or none",
    ) {
        Some("none") => return None,
        Some(endpoint) => set_endpoint(&mut settings, endpoint),
        None => {}
    }
    let mut set = |name: &str, value: &str| {
        settings.variables.insert(name.to_owned(), value.to_owned());
    };
    let is_protocol = |text: &str| matches!(text, "grpc" | "http/protobuf");
    if let Some(protocol) = read(OTLP_PROTOCOL, is_protocol, "grpc or http/protobuf") {
        set("OTEL_EXPORTER_OTLP_PROTOCOL", protocol);
    }
    let is_ratio = |text: &str| is_line(text) && matches!(text.parse::<f64>(), Ok(0.0..=1.0));
    if let Some(ratio) = read(TRACE_RATIO, is_ratio, "a number from 0 to 1") {
        set("OTEL_TRACES_SAMPLER", "parentbased_traceidratio");
        set("OTEL_TRACES_SAMPLER_ARG", ratio);
    }
    if let Some(name) = read(SERVICE_NAME, is_line, "one line of at most 1024 bytes") {
        // Kubernetes would expand $(NAME).
        set("OTEL_SERVICE_NAME", &name.replace('$', "$$"));
    }
    if let Some(name) = read(OTLP_SECRET, is_secret_name, "the name of a secret") {
        settings.headers_secret = Some(name.to_owned());
    }
    let is_pem = |text: &str| sidelock_tls::pem::parse_certificates(text.as_bytes()).is_ok();
    if let Some(pem) = read(OTLP_CA, is_pem, "certificates as PEM") {
        settings.ca = Some(pem.to_owned());
    }
    let has_endpoint = settings
        .variables
        .keys()
        .any(|name| name.ends_with("_ENDPOINT"));
    if !has_endpoint && settings != *defaults {
        warnings.add(format_args!(
            "the sidecar sends no telemetry: set the annotation {OTLP_ENDPOINT}"
        ));
    }
    has_endpoint.then_some(settings)
}

/// The operator's key, authorities and protocol are only for the operator's collector.
fn set_endpoint(settings: &mut TelemetrySettings, endpoint: &str) {
    const NAME: &str = "OTEL_EXPORTER_OTLP_ENDPOINT";
    let variables = &mut settings.variables;
    if variables.get(NAME).map(String::as_str) != Some(endpoint) {
        variables.retain(|name, _| !name.starts_with("OTEL_EXPORTER_OTLP_"));
        variables.insert(NAME.to_owned(), endpoint.to_owned());
        settings.headers_secret = None;
        settings.ca = None;
    }
}

fn is_line(text: &str) -> bool {
    (1..=VALUE_BYTES_MAX).contains(&text.len()) && !text.contains(char::is_control)
}

fn is_endpoint(text: &str) -> bool {
    let uri = text.replace("$(HOST_IP)", "host").parse::<Uri>();
    let is_url = uri.is_ok_and(|uri| matches!(uri.scheme_str(), Some("http" | "https")));
    text == "none" || is_url && is_line(text)
}

/// Kubernetes refuses a pod that refers to a secret with another kind of name (RFC 1123).
pub fn is_secret_name(text: &str) -> bool {
    let is_label = |label: &str| {
        let is_allowed = |c: char| matches!(c, 'a'..='z' | '0'..='9' | '-');
        !label.is_empty() && label.trim_matches('-') == label && label.chars().all(is_allowed)
    };
    text.len() <= 253 && text.split('.').all(is_label)
}

/// The entries for the container's `env`. They must come after `POD_NAME`.
pub(super) fn env(settings: &TelemetrySettings, pod: &Pod<'_>, namespace: &str) -> Vec<Value> {
    let fields = [
        ("POD_UID", "metadata.uid"),
        ("NODE_NAME", "spec.nodeName"),
        ("HOST_IP", "status.hostIP"),
    ];
    let mut env = Vec::from(fields.map(|(name, path)| {
        json!({"name": name, "valueFrom": {"fieldRef": {"apiVersion": "v1", "fieldPath": path}}})
    }));
    let mut variables: BTreeMap<String, String> = settings.variables.clone();
    // A later attribute overrides an earlier one.
    let mut attributes = pod_attributes(pod, namespace);
    attributes.extend(variables.remove(ATTRIBUTES_VARIABLE));
    attributes.extend(annotated_attributes(pod));
    variables.insert(ATTRIBUTES_VARIABLE.to_owned(), attributes.join(","));
    if settings.ca.is_some() {
        let name = "OTEL_EXPORTER_OTLP_CERTIFICATE".to_owned();
        variables.insert(name, format!("{CA_DIR}/ca.pem"));
    }
    if settings.headers_secret.is_some() {
        variables.remove("OTEL_EXPORTER_OTLP_HEADERS");
    }
    env.extend(
        variables
            .iter()
            .map(|(name, value)| json!({"name": name, "value": value})),
    );
    // Last, so that no other variable can refer to it. Optional, so that a missing secret keeps no app from starting.
    env.extend(settings.headers_secret.iter().map(|name| {
        json!({"name": "OTEL_EXPORTER_OTLP_HEADERS", "valueFrom": {
            "secretKeyRef": {"name": name, "key": SECRET_KEY, "optional": true},
        }})
    }));
    env
}

pub(super) fn namespace_attributes(namespace: &str) -> Vec<String> {
    vec![
        format!("service.namespace={namespace}"),
        format!("service.instance.id={namespace}.$(POD_NAME).sidelock"),
        format!("k8s.namespace.name={namespace}"),
    ]
}

fn pod_attributes(pod: &Pod<'_>, namespace: &str) -> Vec<String> {
    let mut attributes = namespace_attributes(namespace);
    attributes.extend([
        "k8s.pod.name=$(POD_NAME)".to_owned(),
        "k8s.pod.uid=$(POD_UID)".to_owned(),
        "k8s.node.name=$(NODE_NAME)".to_owned(),
        "k8s.container.name=sidelock".to_owned(),
    ]);
    if let Some((kind, name)) = pod.workload() {
        attributes.push(attribute(
            &format!("k8s.{}.name", kind.to_lowercase()),
            name,
        ));
        // A Deployment appends the hash of the pod template to its name.
        let hash = pod
            .label("pod-template-hash")
            .filter(|_| kind == "ReplicaSet");
        let deployment = hash.and_then(|hash| name.strip_suffix(hash)?.strip_suffix('-'));
        attributes.extend(deployment.map(|name| attribute("k8s.deployment.name", name)));
    }
    attributes
}

fn annotated_attributes(pod: &Pod<'_>) -> Vec<String> {
    let attributes = pod.annotation_names().filter_map(|name| {
        let (key, value) = (name.strip_prefix(ATTRIBUTE_PREFIX)?, pod.annotation(name)?);
        (is_line(value) && !APP_ATTRIBUTES.contains(&key)).then(|| attribute(key, value))
    });
    attributes.take(ATTRIBUTES_MAX).collect()
}

fn attribute(key: &str, value: &str) -> String {
    use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
    const SPECIAL: &AsciiSet = &CONTROLS.add(b'%').add(b',').add(b'=').add(b'$').add(b' ');
    format!("{key}={}", utf8_percent_encode(value, SPECIAL))
}
