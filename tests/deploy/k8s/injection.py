"""Creates pods with a real kubectl, and checks what the injector changes. Most pods are not run."""

import json

import yaml

from accepted import RESTRICTED
from controllers import account, make_namespace, pod_of
from kubectl import Refused, merged
from mesh import ADDED, PROXY, Mesh

LABEL = "sidelock.dev/inject"
SIDECAR, URL = "sidelock", "http://127.0.0.1:5625"
SHOP, STRICT = "shop", "strict"
# The init container may need a lock too.
APP = {
    "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "app", "namespace": SHOP},
    "spec": {
        "serviceAccountName": "cart",
        "initContainers": [{"name": "migrate", "image": "registry.example/shop:1"}],
        "containers": [
            {"name": "app", "image": "registry.example/shop:1"},
            {"name": "exporter", "image": "registry.example/exporter:1", "env": [{"name": "A", "value": "b"}]},
        ],
    },
}


def pod(name, more=None, **labels):
    """The app with another name and with changes."""
    return merged(merged(APP, {"metadata": {"name": name, "labels": labels}}), more or {})


def labelled_pod(name, more=None):
    return merged(pod(name, more), {"metadata": {"labels": {LABEL: "true"}}})


def sidecars(made):
    """Returns (index, container) of each sidecar in the pod."""
    return [(place, it) for place, it in enumerate(made["spec"].get("initContainers", [])) if it["name"] == SIDECAR]


def variable(container, name):
    return next((it.get("value") for it in container.get("env", []) if it["name"] == name), None)


def check(world):
    make_namespace(world.kubectl, SHOP, world.control_plane.certificates.ca)
    world.kubectl.apply([account("cart", SHOP)])
    check_sidecar(world)
    check_repeated_injection(world)
    check_annotations(world)
    check_meshes(world)
    check_host_network(world)
    check_restrictions(world)
    check_workloads(world)


def check_sidecar(world):
    ok = world.report.ok
    made, warnings = world.kubectl.create(labelled_pod("app"))
    world.app = made
    found = sidecars(made)
    if not ok("a labelled pod gets one sidecar, before all other containers", [place for place, _ in found] == [0], str(made["spec"].get("initContainers"))):
        return
    sidecar, volumes = found[0][1], {it["name"]: it for it in made["spec"]["volumes"]}
    ok("there is no warning", not warnings, str(warnings))
    ok("the sidecar is a native sidecar", sidecar["restartPolicy"] == "Always")
    ok("the sidecar has the chart's image", sidecar["image"] == world.injector.pod["spec"]["containers"][0]["image"], sidecar["image"])
    others = [*made["spec"]["initContainers"][1:], *made["spec"]["containers"]]
    ok("all other containers get the sidecar's URL", len(others) == 3 and all(variable(it, "SIDELOCK_URL") == URL for it in others), str(others))
    ok("existing variables are kept", variable(made["spec"]["containers"][1], "A") == "b")
    arguments = " ".join(sidecar["args"])
    ok("the sidecar knows all nodes", all(f"sidelock-core-{it}.sidelock-nodes.locks.svc.cluster.local:5626" in arguments for it in range(3)), arguments)
    ok("lock names get the namespace as a prefix", f"--name-prefix {SHOP}/" in arguments, arguments)
    names = [it["name"] for it in sidecar["env"]]
    ok("the pod's name is defined before the identity that contains it", names[:2] == ["POD_NAME", "SIDELOCK_IDENTITY"], str(names))
    mounted = {it["name"]: it for it in sidecar["volumeMounts"]}
    ok("the sidecar's state is in memory", volumes["sidelock-state"]["emptyDir"] == {"medium": "Memory", "sizeLimit": "64Mi"} and "sidelock-state" in mounted)
    sources = volumes["sidelock-identity"]["projected"]["sources"]
    tokens = [it["serviceAccountToken"] for it in sources if "serviceAccountToken" in it]
    ok("the sidecar's token has the right audience and is valid for an hour", [(it["audience"], it["expirationSeconds"]) for it in tokens] == [("sidelock", 3600)], str(sources))
    ok("the sidecar's token and CA are read-only", mounted["sidelock-identity"].get("readOnly") is True)
    api = "/var/run/secrets/kubernetes.io/serviceaccount"
    given = {it["mountPath"]: it["name"] for it in sidecar["volumeMounts"]}
    apps = {it["mountPath"]: it["name"] for it in made["spec"]["containers"][0]["volumeMounts"]}
    ok("the app has a token for the API server", apps.get(api, "").startswith("kube-api-access-"), str(apps))
    ok("the sidecar has no token for the API server", given.get(api) == "sidelock-state" and not any(it.startswith("kube-api-access-") for it in given.values()), str(given))
    annotations = made["metadata"]["annotations"]
    ok("an annotation contains the CA of the nodes", annotations["sidelock.dev/ca"].startswith("-----BEGIN CERTIFICATE-----"))
    ok("the API server accepts the sidecar's probe and port", sidecar["startupProbe"]["httpGet"]["port"] == 5628 and sidecar["ports"][0]["containerPort"] == 5628)
    wanted = {"requests": {"cpu": "10m", "memory": "32Mi"}, "limits": {"memory": "128Mi"}}
    ok("the sidecar has default resources", sidecar["resources"] == wanted, str(sidecar["resources"]))


def check_repeated_injection(world):
    """Checks that a second injection changes nothing."""
    kubectl, ok = world.kubectl, world.report.ok
    copied = yaml.safe_load(kubectl("get", "pod", "app", "--namespace", SHOP, "--output=yaml"))
    kept = {key: value for key, value in copied["metadata"].items() if key in ("namespace", "labels", "annotations")}
    made, _ = kubectl.create(copied | {"metadata": kept | {"name": "copy"}})
    ok("a copy of an injected pod has one sidecar, in the same place", [place for place, _ in sidecars(made)] == [0])
    ok("a copy has the same sidecar, volumes and variables", ours(made) == ours(world.app), str(ours(made)))
    tried, _ = kubectl.create(labelled_pod("dry"), "--dry-run=server")
    ok("a dry run on the server shows the sidecar", len(sidecars(tried)) == 1)
    ok("a dry run on the server creates nothing", not kubectl.there("pod", "dry", "--namespace", SHOP))
    kept = []
    for _ in range(2):
        kubectl.apply([labelled_pod("applied")])
        kept.append(kubectl.get("pod", "applied", "--namespace", SHOP))
    ok("applying a pod again changes nothing", kept[0] == kept[1] and len(sidecars(kept[1])) == 1)
    for _ in range(2):
        done = kubectl.tried("apply", "--server-side", "--filename=-", objects=[labelled_pod("merged")])
    ok("applying a pod again on the server changes nothing", done.returncode == 0 and len(sidecars(kubectl.get("pod", "merged", "--namespace", SHOP))) == 1, done.stderr)
    kubectl("annotate", "pod", "app", "--namespace", SHOP, "a=b")
    ok("updates of a pod do not call the injector", kubectl.get("pod", "app", "--namespace", SHOP)["spec"] == world.app["spec"])


def ours(made):
    volumes = [it for it in made["spec"]["volumes"] if it["name"].startswith("sidelock")]
    annotations = {key: value for key, value in made["metadata"]["annotations"].items() if "kubectl" not in key}
    return sidecars(made), volumes, annotations, [it["env"] for it in made["spec"]["containers"]]


def check_annotations(world):
    """Checks annotations. An invalid one causes a warning, and the pod still gets its sidecar."""
    create, ok = world.kubectl.create, world.report.ok
    wrong = {"metadata": {"annotations": {"sidelock.dev/ttl": "soon", "sidelock.dev/sockets": "true"}}}
    made, warnings = create(labelled_pod("broken", wrong))
    ok("a pod with invalid annotations gets a sidecar", len(sidecars(made)) == 1)
    for word in ("sidelock.dev/ttl", "sidelock.dev/sockets"):
        ok(f"kubectl shows a warning about {word}", any(it.startswith("Warning: sidelock: ") and word in it for it in warnings), str(warnings))
    annotations = {"ttl": "30s", "socket": "true", "log-level": "debug", "memory-limit": "256Mi", "cpu-request": "20m"}
    made, warnings = create(labelled_pod("annotated", {"metadata": {"annotations": {f"sidelock.dev/{key}": value for key, value in annotations.items()}}}))
    sidecar = sidecars(made)[0][1]
    arguments = " ".join(sidecar["args"])
    ok("valid annotations configure the sidecar", not warnings and "--session-ttl 30s" in arguments and sidecar["resources"]["limits"]["memory"] == "256Mi", str(warnings) + arguments)
    apps = made["spec"]["containers"]
    ok("a socket is mounted in all containers", all("/run/sidelock" in [it["mountPath"] for it in app["volumeMounts"]] for app in apps), str(apps))
    made, warnings = create(labelled_pod("taken", {"spec": {"containers": [{"name": "app", "image": "a:1", "ports": [{"containerPort": 5625}]}]}}))
    ok("a pod that uses the sidecar's port gets no sidecar but a warning", not sidecars(made) and any("5625" in it for it in warnings), str(warnings))


def check_meshes(world):
    ok = world.report.ok
    first = {"spec": {"initContainers": [{"name": "istio-init", "image": "registry.example/mesh:1"}, {"name": "migrate", "image": "a:1"}]}}
    made, _ = world.kubectl.create(labelled_pod("meshed", first))
    ok("the sidecar comes after a mesh's init container", [it["name"] for it in made["spec"]["initContainers"]] == ["istio-init", SIDECAR, "migrate"])
    with Mesh(world.kubectl, world.control_plane.certificates, world.address) as mesh:
        made, _ = world.kubectl.create(labelled_pod("later", {"metadata": {"labels": {"mesh": "true"}}}))
    ok("a mesh's webhook is called once, after the injector, and reads the excluded ports", mesh.lists == ["5626"], str(mesh.lists))
    order = [it["name"] for it in made["spec"]["initContainers"]]
    ok("the sidecar moves behind a mesh's proxy that is added later", order == [PROXY, SIDECAR, "migrate"], str(order))
    added = [it for it in made["spec"]["containers"] if it["name"] == ADDED]
    ok("a container that is added later gets the sidecar's URL", [variable(it, "SIDELOCK_URL") for it in added] == [URL], str(added))


def check_host_network(world):
    create, ok = world.kubectl.create, world.report.ok
    made, warnings = create(labelled_pod("host", {"spec": {"hostNetwork": True}}))
    ok("a pod with hostNetwork gets no sidecar but a warning", not sidecars(made) and any("hostNetwork" in it for it in warnings), str(warnings))
    more = {"metadata": {"annotations": {"sidelock.dev/socket": "true"}}, "spec": {"hostNetwork": True, "dnsPolicy": "ClusterFirstWithHostNet"}}
    made, warnings = create(labelled_pod("host-socket", more))
    ports = [port for _, it in sidecars(made) for port in it.get("ports", [])]
    ok("a pod with hostNetwork and a socket gets a sidecar without ports", len(sidecars(made)) == 1 and not ports and not warnings, str(warnings))


def check_restrictions(world):
    """Checks injection in pods and namespaces with restrictions."""
    kubectl, ok = world.kubectl, world.report.ok
    make_namespace(kubectl, STRICT, world.control_plane.certificates.ca, RESTRICTED)
    kubectl.apply([account("cart", STRICT)])
    locked = {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}
    spec = {
        "securityContext": {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}}, "initContainers": [],
        "containers": [{"name": "app", "image": "a:1", "securityContext": locked}],
    }
    made, warnings = kubectl.create(labelled_pod("locked", {"metadata": {"namespace": STRICT}, "spec": spec}))
    ok("an injected pod complies with the restricted standard", len(sidecars(made)) == 1 and not warnings, str(warnings))
    made, _ = kubectl.create(labelled_pod("root", {"spec": {"securityContext": {"runAsUser": 0}}}))
    ok("in a pod that runs as root, the sidecar does not", [it["securityContext"].get("runAsUser") for _, it in sidecars(made)] == [65532])
    bounds = {"requests": {"cpu": "10m", "memory": "24Mi"}, "limits": {"cpu": "20m", "memory": "48Mi"}}
    made, _ = kubectl.create(labelled_pod("bounded", {"spec": {"resources": bounds}}))
    ok("a pod with small resources for all its containers gets a sidecar", len(sidecars(made)) == 1 and made["spec"]["resources"] == bounds)
    check_quota(world, spec)


def check_quota(world, spec):
    """Checks that a sidecar gets a CPU limit by annotation where a quota requires one."""
    kubectl, ok, room = world.kubectl, world.report.ok, {"limits.cpu": "2"}
    metadata = {"name": "room", "namespace": STRICT}
    kubectl.apply([{"apiVersion": "v1", "kind": "ResourceQuota", "metadata": metadata, "spec": {"hard": room}}])
    # There is no controller that counts the quota.
    counted = json.dumps({"status": {"hard": room, "used": {"limits.cpu": "0"}}})
    kubectl("patch", "resourcequota", "room", "--namespace", STRICT, "--subresource=status", "--type=merge", "--patch", counted)
    limited = spec | {"containers": [it | {"resources": {"limits": {"cpu": "100m"}}} for it in spec["containers"]]}
    annotations = {"annotations": {"sidelock.dev/cpu-limit": "200m"}}
    made, _ = kubectl.create(labelled_pod("limited", {"metadata": {"namespace": STRICT} | annotations, "spec": limited}))
    ok("with a quota for CPU limits, the annotation makes the pod valid", len(sidecars(made)) == 1)
    try:
        kubectl.create(labelled_pod("unlimited", {"metadata": {"namespace": STRICT}, "spec": limited}))
        said = "it was accepted"
    except Refused as refused:
        said = str(refused)
    ok("without the annotation, the API server's error names the sidecar", "limits.cpu for: sidelock" in said, said)


def check_workloads(world):
    """Checks that the injector changes pods, but not the templates of workloads."""
    kubectl, ok = world.kubectl, world.report.ok
    template = {"metadata": {"labels": {"app": "cart", LABEL: "true"}}, "spec": APP["spec"]}
    spec = {"selector": {"matchLabels": {"app": "cart"}}, "template": template}
    kubectl.apply([{"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "cart", "namespace": SHOP}, "spec": spec}])
    kept = kubectl.get("deployment", "cart", "--namespace", SHOP)
    ok("a Deployment's template is unchanged", not sidecars(kept["spec"]["template"]) and len(kept["spec"]["template"]["spec"]["initContainers"]) == 1)
    made, _ = kubectl.create(pod_of(kept, "cart-1"))
    ok("a Deployment's pods get a sidecar", len(sidecars(made)) == 1)
