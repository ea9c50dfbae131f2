//! Moves the sidecar of a copied pod to the pod's new namespace. A manifest from `kubectl get pod`, or from a backup, already
//! has a sidecar, which would take the locks of the old namespace.

use serde_json::Value;

use super::sidecar_spec::{self, IDENTITY_VARIABLE, NAME_PREFIX_FLAG};
use super::telemetry;

/// Returns the old namespace if `sidecar`, a container, was made for another one.
///
/// A prefix that somebody has changed within a namespace stays. Otherwise the pods of one app would use two prefixes during
/// an upgrade of the injector, and would not exclude each other.
pub(super) fn move_to_namespace(sidecar: &mut Value, namespace: &str) -> Option<String> {
    let old = original_namespace(sidecar).filter(|old| old != namespace)?;
    if let Some(prefix) = name_prefix(sidecar) {
        *prefix = sidecar_spec::name_prefix(namespace);
    }
    if let Some(identity) = variable(sidecar, IDENTITY_VARIABLE)
        && *identity == sidecar_spec::identity(&old)
    {
        *identity = sidecar_spec::identity(namespace);
    }
    if let Some(attributes) = variable(sidecar, telemetry::ATTRIBUTES_VARIABLE) {
        let [from, to] = [&old, namespace].map(|it| telemetry::namespace_attributes(it).join(","));
        *attributes = attributes.replacen(&from, &to, 1);
    }
    Some(old)
}

/// From the sidecar's identity, or from its prefix if somebody has replaced the identity.
fn original_namespace(sidecar: &mut Value) -> Option<String> {
    let identity = variable(sidecar, IDENTITY_VARIABLE);
    match identity.and_then(|it| it.strip_suffix(&sidecar_spec::identity(""))) {
        Some(namespace) => Some(namespace.to_owned()),
        None => Some(name_prefix(sidecar)?.strip_suffix('/')?.to_owned()),
    }
}

fn name_prefix(sidecar: &mut Value) -> Option<&mut String> {
    let args = sidecar.get_mut("args")?.as_array_mut()?.iter_mut();
    text(args.skip_while(|arg| **arg != NAME_PREFIX_FLAG).nth(1)?)
}

fn variable<'a>(sidecar: &'a mut Value, name: &str) -> Option<&'a mut String> {
    let mut env = sidecar.get_mut("env")?.as_array_mut()?.iter_mut();
    text(env.find(|it| it["name"] == name)?.get_mut("value")?)
}

fn text(value: &mut Value) -> Option<&mut String> {
    match value {
        Value::String(text) => Some(text),
        _ => None,
    }
}
