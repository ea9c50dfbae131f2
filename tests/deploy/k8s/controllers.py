"""Creates the objects that Kubernetes' controllers would create: service accounts, pods of workloads, endpoints.

There are no controllers in this test, so nothing overwrites these objects.
"""

from kubectl import merged


def make_namespace(kubectl, name, ca, labels=None):
    """Creates a namespace with its default service account and the API server's CA, or adds what is missing."""
    with open(ca) as file:
        root = {"ca.crt": file.read()}
    kubectl.apply(
        [
            {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": labels or {}}},
            account("default", name),
            {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "kube-root-ca.crt", "namespace": name}, "data": root},
        ],
    )


def node(name, address, port):
    """The machine on which all pods run, with the port of its kubelet."""
    status = {"addresses": [{"type": "InternalIP", "address": address}], "daemonEndpoints": {"kubeletEndpoint": {"Port": port}}}
    return {"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}, "status": status}


def account(name, namespace):
    return {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": name, "namespace": namespace}}


def pod_of(workload, name):
    """A pod of a Deployment, Job or StatefulSet."""
    spec, namespace = workload["spec"], workload["metadata"]["namespace"]
    template = spec["template"]
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": merged(template["metadata"], {"name": name, "namespace": namespace}), "spec": dict(template["spec"])}
    if workload["kind"] == "StatefulSet":
        pod["metadata"] = merged(pod["metadata"], {"labels": {"statefulset.kubernetes.io/pod-name": name}})
        pod["spec"] |= {"hostname": name, "subdomain": spec["serviceName"]}
        claims = [it["metadata"]["name"] for it in spec.get("volumeClaimTemplates", [])]
        volumes = [{"name": it, "persistentVolumeClaim": {"claimName": f"{it}-{name}"}} for it in claims]
        pod["spec"]["volumes"] = [*pod["spec"].get("volumes", []), *volumes]
    return pod


def claims_of(workload, name):
    """The volume claims of a StatefulSet's pod."""
    out = []
    for template in workload["spec"].get("volumeClaimTemplates", []):
        metadata = {"name": f"{template['metadata']['name']}-{name}", "namespace": workload["metadata"]["namespace"], "labels": template["metadata"].get("labels", {})}
        out.append({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": template["spec"]})
    return out


def pods_of(objects):
    """One pod for each rendered workload."""
    return [pod_of(it, f"{it['kind'].lower()}-{it['metadata']['name']}") for it in objects if it["kind"] in ("Deployment", "StatefulSet", "Job")]


def endpoints(service, pod, addresses):
    """The endpoints of a Service, with these addresses."""
    metadata, ports = service["metadata"], []
    named = {it["name"]: it["containerPort"] for container in pod["spec"]["containers"] for it in container.get("ports", [])}
    for it in service["spec"]["ports"]:
        ports.append({"name": it["name"], "protocol": "TCP", "port": named.get(it["targetPort"], it["targetPort"])})
    return {
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4", "ports": ports,
        "metadata": {"name": f"{metadata['name']}-1", "namespace": metadata["namespace"], "labels": {"kubernetes.io/service-name": metadata["name"]}},
        "endpoints": [{"addresses": [it], "conditions": {"ready": True}} for it in addresses],
    }


def selects(service, pod):
    """Returns whether the Service selects the pod."""
    return service["spec"]["selector"].items() <= pod["metadata"]["labels"].items()
