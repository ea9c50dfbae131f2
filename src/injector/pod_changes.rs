//! Changes a pod for its sidecar: adds the container and its volumes, gives the other containers its address, and extends the
//! annotations for meshes and the autoscaler. Values that the pod's author has set stay as they are.

use serde_json::{Value, json};

use super::annotations;
use super::annotations::PodOptions;
use super::mesh;
use super::pod::{Container, Pod};
use super::settings::{ADMIN_PORT, CaSource, Settings};
use super::sidecar_spec;
use super::sidecar_spec::SidecarSpec;
use super::warnings::Warnings;

/// The parts of a pod that change.
const CHANGED_PATHS: [&str; 5] = [
    "/metadata/annotations",
    "/spec/initContainers",
    "/spec/containers",
    "/spec/volumes",
    "/spec/imagePullSecrets",
];
/// Lists volumes that do not keep the autoscaler from moving the pod.
pub(super) const SAFE_TO_EVICT: &str =
    "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes";

/// The index of the injected sidecar among the init containers.
pub(super) fn sidecar_index(pod: &Pod<'_>) -> Option<usize> {
    pod.annotation(annotations::INJECTED)?;
    pod.init_containers()
        .iter()
        .position(|container| container.name == sidecar_spec::CONTAINER_NAME)
}

/// Adds the sidecar to `object`, from which `sidecar.pod` was parsed.
pub(super) fn inject(object: &mut Value, sidecar: &SidecarSpec<'_>) {
    let SidecarSpec {
        pod,
        options,
        settings,
        ..
    } = *sidecar;
    let position = connect_containers(object, pod, None, options);
    let spec = &mut object["spec"];
    list_mut(spec, "initContainers").insert(position, sidecar.container());
    list_mut(spec, "volumes").extend(sidecar.volumes());
    for name in &settings.pull_secrets {
        if !pod.has_pull_secret(name) {
            list_mut(spec, "imagePullSecrets").push(json!({"name": name}));
        }
    }
    let annotations = &mut object["metadata"]["annotations"];
    annotations[annotations::INJECTED] = json!(env!("CARGO_PKG_VERSION"));
    if let Some(CaSource::Inline(pem)) = &settings.ca_source {
        annotations[annotations::CA] = json!(pem);
    }
    if let Some(pem) = sidecar.collector_ca() {
        annotations[annotations::OTLP_CA] = json!(pem);
    }
    extend_annotations(annotations, pod, options, settings);
}

/// Adapts a pod with a sidecar to the changes of other webhooks since: a mesh may have put its containers after the sidecar,
/// and new containers do not know the sidecar's address. `pod` was parsed from `object`.
pub(super) fn update(object: &mut Value, pod: &Pod<'_>, index: usize, settings: &Settings) {
    // The user has seen the warnings when the sidecar was added.
    let mut options =
        PodOptions::from_annotations(pod, &settings.resources, &mut Warnings::default());
    if !pod
        .volume_names()
        .any(|name| name == sidecar_spec::SOCKET_VOLUME)
    {
        options.socket = None; // the annotation was added after the sidecar
    }
    let position = connect_containers(object, pod, Some(index), &options);
    let init_containers = list_mut(&mut object["spec"], "initContainers");
    let sidecar = init_containers.remove(index);
    init_containers.insert(position, sidecar);
    let annotations = &mut object["metadata"]["annotations"];
    extend_annotations(annotations, pod, &options, settings);
}

/// The JSON patch (RFC 6902) between two versions of a pod. Each part that differs is replaced as a whole: `add` also replaces
/// an existing member.
pub(super) fn json_patch(before: &Value, after: &Value) -> Vec<Value> {
    let is_changed = |path: &&str| before.pointer(path) != after.pointer(path);
    let paths = CHANGED_PATHS.into_iter().filter(is_changed);
    paths
        .map(|path| json!({"op": "add", "path": path, "value": after.pointer(path)}))
        .collect()
}

/// Gives the sidecar's address to the containers that start after it. Returns the position of the sidecar among the other init
/// containers. `sidecar` is its present index.
fn connect_containers(
    object: &mut Value,
    pod: &Pod<'_>,
    sidecar: Option<usize>,
    options: &PodOptions,
) -> usize {
    let all = pod.init_containers().iter().enumerate();
    let others = all.filter(|(index, _)| Some(*index) != sidecar);
    let position = mesh::sidecar_position(others.clone().map(|(_, container)| container.name));
    let spec = &mut object["spec"];
    for (index, container) in others.skip(position) {
        connect_container(&mut spec["initContainers"][index], container, options);
    }
    for (index, container) in pod.spec.containers.iter().enumerate() {
        connect_container(&mut spec["containers"][index], container, options);
    }
    position
}

fn connect_container(object: &mut Value, container: &Container<'_>, options: &PodOptions) {
    let mut variables = match &options.socket {
        Some(socket) => vec![
            ("SIDELOCK_URL", format!("unix:{}", socket.path)),
            ("SIDELOCK_SOCKET", socket.path.clone()),
        ],
        None => vec![("SIDELOCK_URL", sidecar_spec::API_URL.to_owned())],
    };
    variables.retain(|(name, _)| !container.has_variable(name));
    if !variables.is_empty() {
        let variable = |(name, value)| json!({"name": name, "value": value});
        let variables = variables.into_iter().map(variable);
        // At the beginning, because only later variables can refer to them, as $(SIDELOCK_URL).
        drop(list_mut(object, "env").splice(0..0, variables));
    }
    if let Some(socket) = &options.socket
        && !container.has_mount(&socket.dir)
    {
        let mount = json!({"name": sidecar_spec::SOCKET_VOLUME, "mountPath": socket.dir});
        list_mut(object, "volumeMounts").push(mount);
    }
}

/// Appends the sidecar's volumes and ports to the lists for the autoscaler and the meshes.
fn extend_annotations(
    annotations: &mut Value,
    pod: &Pod<'_>,
    options: &PodOptions,
    settings: &Settings,
) {
    let volumes = match options.socket {
        Some(_) => &[sidecar_spec::STATE_VOLUME, sidecar_spec::SOCKET_VOLUME][..],
        None => &[sidecar_spec::STATE_VOLUME],
    };
    let list = pod.annotation(SAFE_TO_EVICT).unwrap_or_default();
    annotations[SAFE_TO_EVICT] = json!(mesh::with_names(list, volumes));
    for exclusion in &mesh::PORT_EXCLUSIONS {
        let is_absent = pod.annotation(exclusion.annotation).is_none();
        if is_absent && exclusion.is_linkerd() && !settings.annotates_for_linkerd {
            continue;
        }
        let ports = match exclusion.inbound {
            true if pod.has_host_network() => continue, // the sidecar uses no port
            true => vec![ADMIN_PORT],
            false => settings.core_ports(),
        };
        let default = exclusion.default_ports(&settings.default_exclusions);
        let list = pod.annotation(exclusion.annotation).unwrap_or(default);
        annotations[exclusion.annotation] = json!(mesh::with_ports(list, &ports));
    }
}

/// A list in a part of a pod, which is created if it is absent.
fn list_mut<'a>(object: &'a mut Value, name: &str) -> &'a mut Vec<Value> {
    let list = &mut object[name];
    if list.is_null() {
        *list = json!([]);
    }
    list.as_array_mut()
        .expect("`Pod::parse` accepts only lists here")
}
