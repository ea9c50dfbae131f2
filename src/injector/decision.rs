//! Decides whether a pod gets a sidecar, and what has to change in the pod for it. No I/O, no clock.

use serde_json::Value;

use super::admission::AdmissionRequest;
use super::annotations;
use super::annotations::{INJECT_LABEL, PodOptions};
use super::copied_pod;
use super::kubernetes_version::NATIVE_SIDECARS_SINCE;
use super::pod::Pod;
use super::pod_changes;
use super::settings::{SIDECAR_PORTS, Settings};
use super::sidecar_spec;
use super::sidecar_spec::SidecarSpec;
use super::telemetry;
use super::warnings::{Warnings, quoted};

#[derive(Debug)]
pub struct Decision {
    /// The operations of a JSON patch. Empty if the pod stays as it is.
    pub patch: Vec<Value>,
    /// For the user who creates the pod.
    pub warnings: Vec<String>,
    pub outcome: InjectionOutcome,
}

/// The decision in one word, for the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InjectionOutcome {
    /// The pod gets a sidecar.
    Injected,
    /// The pod has a sidecar, but another webhook has added containers since. They get the sidecar's address, or the sidecar
    /// moves behind those of a mesh. Or the pod is a copy from another namespace.
    Updated,
    /// The pod has a sidecar, and nothing has to change.
    Unchanged,
    /// The pod requests a sidecar but cannot have one. A warning gives the reason.
    Skipped,
    /// The request is not for a new pod, or the pod requests no sidecar.
    NotApplicable,
}

/// Besides the injector's own namespace, this one gets no sidecars: Kubernetes must be able to start without the injector.
const SYSTEM_NAMESPACE: &str = "kube-system";
/// Marks the API server's copy of a pod that a kubelet runs from a file. A change of the copy would have no effect.
const MIRROR_ANNOTATION: &str = "kubernetes.io/config.mirror";

pub fn decide(request: &AdmissionRequest, settings: &Settings) -> Decision {
    let mut warnings = Warnings::default();
    let (outcome, patch) = match evaluate(request, settings, &mut warnings) {
        Ok((outcome, patch)) => (outcome, patch),
        Err(outcome) => (outcome, Vec::new()),
    };
    Decision {
        patch,
        warnings: warnings.into_lines(),
        outcome,
    }
}

/// Returns only the outcome, as an error, if the pod stays without a sidecar.
fn evaluate(
    request: &AdmissionRequest,
    settings: &Settings,
    warnings: &mut Warnings,
) -> Result<(InjectionOutcome, Vec<Value>), InjectionOutcome> {
    if !request.is_pod_creation() {
        return Err(InjectionOutcome::NotApplicable);
    }
    let pod = Pod::parse(&request.object).map_err(|error| {
        warnings.add(format_args!("no sidecar: cannot read the pod: {error}"));
        InjectionOutcome::Skipped
    })?;
    let namespace = request.namespace.as_deref().filter(|name| !name.is_empty());
    let namespace = namespace.or(pod.metadata.namespace).unwrap_or("default");
    if !is_sidecar_requested(&pod, namespace, settings, warnings) {
        return Err(InjectionOutcome::NotApplicable);
    }
    match pod_changes::sidecar_index(&pod) {
        Some(index) => Ok(update(
            &request.object,
            &pod,
            index,
            namespace,
            settings,
            warnings,
        )),
        None => inject(&request.object, &pod, namespace, settings, warnings),
    }
}

fn update(
    object: &Value,
    pod: &Pod<'_>,
    index: usize,
    namespace: &str,
    settings: &Settings,
    warnings: &mut Warnings,
) -> (InjectionOutcome, Vec<Value>) {
    let mut changed = object.clone();
    let sidecar = &mut changed["spec"]["initContainers"][index];
    if let Some(old) = copied_pod::move_to_namespace(sidecar, namespace) {
        warnings.add(format_args!(
            "the pod's sidecar was made for the namespace {}; it now uses the locks of {namespace}",
            quoted(&old)
        ));
    }
    pod_changes::update(&mut changed, pod, index, settings);
    let patch = pod_changes::json_patch(object, &changed);
    match patch.is_empty() {
        true => (InjectionOutcome::Unchanged, patch),
        false => (InjectionOutcome::Updated, patch),
    }
}

fn inject(
    object: &Value,
    pod: &Pod<'_>,
    namespace: &str,
    settings: &Settings,
    warnings: &mut Warnings,
) -> Result<(InjectionOutcome, Vec<Value>), InjectionOutcome> {
    let options = PodOptions::from_annotations(pod, &settings.resources, warnings);
    if let Some(reason) = skip_reason(pod, &options, settings) {
        warnings.add(format_args!("no sidecar: {reason}"));
        return Err(InjectionOutcome::Skipped);
    }
    if pod.has_host_network() && pod.spec.dns_policy != Some("ClusterFirstWithHostNet") {
        warnings.add(
            "with hostNetwork, the sidecar may not find the Sidelock cluster by name: \
             set dnsPolicy to ClusterFirstWithHostNet",
        );
    }
    if pod.has_host_network() && settings.blocks_host_network {
        warnings.add(
            "with hostNetwork, the network policy of the Sidelock cluster blocks the sidecar: \
             add the addresses of the machines, as an ipBlock, to the chart's networkPolicy.sidecars",
        );
    }
    let telemetry = telemetry::for_pod(pod, &settings.telemetry, warnings);
    let sidecar = SidecarSpec {
        settings,
        namespace,
        options: &options,
        telemetry: telemetry.as_ref(),
        pod,
    };
    let mut changed = object.clone();
    pod_changes::inject(&mut changed, &sidecar);
    let patch = pod_changes::json_patch(object, &changed);
    Ok((InjectionOutcome::Injected, patch))
}

fn is_sidecar_requested(
    pod: &Pod<'_>,
    namespace: &str,
    settings: &Settings,
    warnings: &mut Warnings,
) -> bool {
    if !annotations::is_injection_enabled(pod, warnings)
        || pod.annotation(MIRROR_ANNOTATION).is_some()
    {
        return false;
    }
    let is_excluded = [SYSTEM_NAMESPACE, settings.injector_namespace.as_str()].contains(&namespace);
    if is_excluded && pod.label(INJECT_LABEL).is_some() {
        warnings.add(format_args!(
            "no sidecar: the injector ignores the namespace {namespace}"
        ));
    }
    !is_excluded
}

/// Why the pod cannot have a sidecar, or would not start with one.
fn skip_reason(pod: &Pod<'_>, options: &PodOptions, settings: &Settings) -> Option<String> {
    let Some(version) = settings.kubernetes_version else {
        return Some("the version of Kubernetes is not known yet".to_owned());
    };
    if version < NATIVE_SIDECARS_SINCE {
        return Some(format!(
            "Kubernetes is {version}, but sidecars need {NATIVE_SIDECARS_SINCE} or newer"
        ));
    }
    if pod.is_windows() {
        return Some("the pod runs on Windows".to_owned());
    }
    if pod.has_host_network() && options.socket.is_none() {
        return Some(
            "with hostNetwork, everybody on the machine could use the sidecar's port; \
             set the annotation sidelock.dev/socket to \"true\" for a Unix socket instead"
                .to_owned(),
        );
    }
    conflict(pod)
}

/// Something in the pod that has the name or the port of something that the injector would add.
fn conflict(pod: &Pod<'_>) -> Option<String> {
    let name = sidecar_spec::CONTAINER_NAME;
    if pod.all_containers().any(|container| container.name == name) {
        return Some(format!("the pod already has a container named {name}"));
    }
    let mut volumes = pod.volume_names();
    if let Some(name) = volumes.find(|name| sidecar_spec::VOLUME_NAMES.contains(name)) {
        return Some(format!("the pod already has a volume named {name}"));
    }
    if pod.has_host_network() {
        return None; // the sidecar uses no port
    }
    let mut ports = pod.all_containers().flat_map(|container| container.ports());
    let port = ports.find(|port| SIDECAR_PORTS.map(i32::from).contains(port))?;
    Some(format!("the pod uses port {port}, which the sidecar needs"))
}
