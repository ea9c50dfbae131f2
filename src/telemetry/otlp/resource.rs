//! Describes this process to the collector, by OpenTelemetry's semantic conventions.

use std::sync::LazyLock;

use opentelemetry::KeyValue;
use opentelemetry_sdk::Resource;

use super::variables::{parse_pairs, read_variable};

/// Without it, a back end would take the counters of all processes for one series.
static INSTANCE_ID: LazyLock<String> = LazyLock::new(|| format!("{:032x}", rand::random::<u128>()));

/// `OTEL_SERVICE_NAME` overrides `OTEL_RESOURCE_ATTRIBUTES`, which overrides the defaults.
pub(crate) fn describe(command: &str) -> Resource {
    let defaults = [
        KeyValue::new("service.name", format!("sidelock-{command}")),
        KeyValue::new("service.version", env!("CARGO_PKG_VERSION")),
        KeyValue::new("service.instance.id", INSTANCE_ID.clone()),
    ];
    // The SDK reads this variable too, but does not decode its values.
    let given = read_variable("OTEL_RESOURCE_ATTRIBUTES").unwrap_or_default();
    let given: Vec<(String, String)> = parse_pairs(&given).flatten().collect();
    // The host name in a pod is that of the pod, and back ends would count each pod as a machine.
    let is_in_pod = given.iter().any(|(key, _)| key == "k8s.pod.name");
    let host = (!is_in_pod).then(|| KeyValue::new("host.name", sidelock_platform::host::name()));
    let name = read_variable("OTEL_SERVICE_NAME").map(|name| KeyValue::new("service.name", name));
    Resource::builder()
        .with_attributes(defaults.into_iter().chain(host))
        .with_attributes(
            given
                .into_iter()
                .map(|(key, value)| KeyValue::new(key, value)),
        )
        .with_attributes(name)
        .build()
}
