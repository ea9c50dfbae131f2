"""Creates pods, and checks what the injector changes. No scheduler takes these pods, so they never run."""

import base64
import contextlib
import json

from harness.apps import TEMPORARY
from harness.commands import merged, run, wait_for
from harness.machines import TEST_ADDRESS
from harness.namespace import INJECT, RESTRICTED, Namespace
from harness.release import component
from harness.servers import Authority, https_server

SIDECAR, URL = "sidelock", "http://127.0.0.1:5625"
PROXY, ADDED = "istio-proxy", "added-later"
# Istio reads this list when it changes the pod, and never again.
EXCLUDED_PORTS = "traffic.sidecar.istio.io/excludeOutboundPorts"
SHOP = Namespace("shop")
SPEC = {
    "schedulerName": "none",
    # The init container may need a lock too.
    "initContainers": [{"name": "migrate", "image": "registry.example/shop:1"}],
    "containers": [
        {"name": "app", "image": "registry.example/shop:1"},
        {"name": "exporter", "image": "registry.example/exporter:1", "env": [{"name": "A", "value": "b"}]},
    ],
}
RESTRICTED_SPEC = {
    "securityContext": {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}}, "initContainers": [],
    "containers": [{"name": "app", "image": "a:1", "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}}],
}


def pod(name, more=None):
    return merged({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {TEMPORARY: "true"}}, "spec": SPEC}, more or {})


def labelled_pod(name, more=None):
    return merged(pod(name, more), {"metadata": {"labels": {INJECT: "true"}}})


def sidecars(made):
    """Returns (index, container) of each sidecar in the pod."""
    return [(place, it) for place, it in enumerate(made["spec"].get("initContainers", [])) if it["name"] == SIDECAR]


def variable(container, name):
    return next((it.get("value") for it in container.get("env", []) if it["name"] == name), None)


def check(world):
    world.usual_release()
    SHOP.ensure()
    app = check_sidecar(world)
    check_repeated_injection(world, app)
    check_annotations(world)
    check_meshes(world)
    check_host_network(world)
    check_restrictions(world)
    check_workloads(world)


def check_sidecar(world):
    ok = world.ok
    made, warnings = SHOP.create(labelled_pod("app"))
    found = sidecars(made)
    ok("a labelled pod gets one sidecar, before all other containers", [place for place, _ in found] == [0], str(made["spec"]["initContainers"]))
    sidecar, volumes = found[0][1], {it["name"]: it for it in made["spec"]["volumes"]}
    ok("there is no warning", not warnings, str(warnings))
    ok("the sidecar is a native sidecar", sidecar["restartPolicy"] == "Always")
    ok("the sidecar has the chart's image", sidecar["image"] == world.release.pods(component("injector"))[0]["spec"]["containers"][0]["image"], sidecar["image"])
    others = [*made["spec"]["initContainers"][1:], *made["spec"]["containers"]]
    ok("all other containers get the sidecar's URL", len(others) == 3 and all(variable(it, "SIDELOCK_URL") == URL for it in others), str(others))
    ok("existing variables are kept", variable(made["spec"]["containers"][1], "A") == "b")
    arguments = " ".join(sidecar["args"])
    ok("the sidecar knows all nodes", all(f"sidelock-core-{it}.sidelock-nodes.sidelock.svc.cluster.local:5626" in arguments for it in range(3)), arguments)
    ok("lock names get the namespace as a prefix", f"--name-prefix {SHOP.name}/" in arguments, arguments)
    names = [it["name"] for it in sidecar["env"]]
    ok("the pod's name is defined before the identity that contains it", names[:2] == ["POD_NAME", "SIDELOCK_IDENTITY"], str(names))
    mounted = {it["name"]: it for it in sidecar["volumeMounts"]}
    ok("the sidecar's state is in memory", volumes["sidelock-state"]["emptyDir"] == {"medium": "Memory", "sizeLimit": "64Mi"} and "sidelock-state" in mounted)
    sources = volumes["sidelock-identity"]["projected"]["sources"]
    tokens = [(it["audience"], it["expirationSeconds"]) for source in sources if (it := source.get("serviceAccountToken"))]
    ok("the sidecar's token has the right audience and is valid for an hour", tokens == [("sidelock", 3600)], str(sources))
    ok("the sidecar's token and CA are read-only", mounted["sidelock-identity"].get("readOnly") is True)
    api = "/var/run/secrets/kubernetes.io/serviceaccount"
    given = {it["mountPath"]: it["name"] for it in sidecar["volumeMounts"]}
    apps = {it["mountPath"]: it["name"] for it in made["spec"]["containers"][0]["volumeMounts"]}
    ok("the app has a token for the API server", apps.get(api, "").startswith("kube-api-access-"), str(apps))
    ok("the sidecar has no token for the API server", given.get(api) == "sidelock-state" and not any(it.startswith("kube-api-access-") for it in given.values()), str(given))
    annotations = made["metadata"]["annotations"]
    ok("an annotation contains the CA of the nodes", annotations["sidelock.dev/ca"].startswith("-----BEGIN CERTIFICATE-----"))
    ok("the API server accepts the sidecar's probe and port", sidecar["startupProbe"]["exec"]["command"][-1].endswith(":5628") and sidecar["ports"][0]["containerPort"] == 5628)
    wanted = {"requests": {"cpu": "10m", "memory": "32Mi"}, "limits": {"memory": "128Mi"}}
    ok("the sidecar has default resources", sidecar["resources"] == wanted, str(sidecar["resources"]))
    return made


def check_repeated_injection(world, app):
    """Checks that a second injection changes nothing."""
    ok, copied = world.ok, SHOP.get("pod", "app")
    kept = {key: value for key, value in copied["metadata"].items() if key in ("namespace", "labels", "annotations")}
    made, _ = SHOP.create(copied | {"metadata": kept | {"name": "copy"}})
    ok("a copy of an injected pod has one sidecar, in the same place", [place for place, _ in sidecars(made)] == [0])
    ok("a copy has the same sidecar, volumes and variables", ours(made) == ours(app), str(ours(made)))
    tried, _ = SHOP.create(labelled_pod("dry"), "--dry-run=server")
    ok("a dry run on the server shows the sidecar", len(sidecars(tried)) == 1)
    ok("a dry run on the server creates nothing", not SHOP.has("pod", "dry"))
    kept = []
    for _ in range(2):
        SHOP.apply(labelled_pod("applied"))
        kept.append(SHOP.get("pod", "applied"))
    ok("applying a pod again changes nothing", kept[0] == kept[1] and len(sidecars(kept[1])) == 1)
    for _ in range(2):
        done = SHOP.attempt("apply", "--server-side", "--filename=-", stdin=json.dumps(labelled_pod("merged")))
    ok("applying a pod again on the server changes nothing", done.returncode == 0 and len(sidecars(SHOP.get("pod", "merged"))) == 1, done.stderr)
    SHOP.kubectl("annotate", "pod", "app", "a=b")
    ok("updates of a pod do not call the injector", SHOP.get("pod", "app")["spec"] == app["spec"])


def ours(made):
    volumes = [it for it in made["spec"]["volumes"] if it["name"].startswith("sidelock")]
    annotations = {key: value for key, value in made["metadata"]["annotations"].items() if "kubectl" not in key}
    return sidecars(made), volumes, annotations, [it["env"] for it in made["spec"]["containers"]]


def check_annotations(world):
    """Checks annotations. An invalid one causes a warning, and the pod still gets its sidecar."""
    create, ok = SHOP.create, world.ok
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
    ok = world.ok
    first = {"spec": {"initContainers": [{"name": "istio-init", "image": "registry.example/mesh:1"}, {"name": "migrate", "image": "a:1"}]}}
    made, _ = SHOP.create(labelled_pod("meshed", first))
    ok("the sidecar comes after a mesh's init container", [it["name"] for it in made["spec"]["initContainers"]] == ["istio-init", SIDECAR, "migrate"])
    later = labelled_pod("later", {"metadata": {"labels": {"mesh": "true"}}})
    with mesh_webhook(world) as lists:
        wait_for("the API server calls the webhook", lambda: SHOP.create(later, "--dry-run=server") and lists)
        lists.clear()
        made, _ = SHOP.create(later)
    ok("a mesh's webhook is called once, after the injector, and reads the excluded ports", lists == ["5626"], str(lists))
    order = [it["name"] for it in made["spec"]["initContainers"]]
    ok("the sidecar moves behind a mesh's proxy that is added later", order == [PROXY, SIDECAR, "migrate"], str(order))
    added = [it for it in made["spec"]["containers"] if it["name"] == ADDED]
    ok("a container that is added later gets the sidecar's URL", [variable(it, "SIDELOCK_URL") for it in added] == [URL], str(added))


def check_host_network(world):
    create, ok = SHOP.create, world.ok
    made, warnings = create(labelled_pod("host", {"spec": {"hostNetwork": True}}))
    ok("a pod with hostNetwork gets no sidecar but a warning", not sidecars(made) and any("hostNetwork" in it for it in warnings), str(warnings))
    more = {"metadata": {"annotations": {"sidelock.dev/socket": "true"}}, "spec": {"hostNetwork": True, "dnsPolicy": "ClusterFirstWithHostNet"}}
    made, warnings = create(labelled_pod("host-socket", more))
    ports = [port for _, it in sidecars(made) for port in it.get("ports", [])]
    ok("a pod with hostNetwork and a socket gets a sidecar without ports", len(sidecars(made)) == 1 and not ports)
    ok("the only warning says how to let it through the network policy", ["networkPolicy.sidecars" in it for it in warnings] == [True], str(warnings))


def check_restrictions(world):
    """Checks injection in pods and namespaces with restrictions."""
    strict, ok = Namespace("strict").ensure(RESTRICTED), world.ok
    made, warnings = strict.create(labelled_pod("locked", {"spec": RESTRICTED_SPEC}))
    ok("an injected pod complies with the restricted standard", len(sidecars(made)) == 1 and not warnings, str(warnings))
    made, _ = SHOP.create(labelled_pod("root", {"spec": {"securityContext": {"runAsUser": 0}}}))
    ok("in a pod that runs as root, the sidecar does not", [it["securityContext"].get("runAsUser") for _, it in sidecars(made)] == [65532])
    bounds = {"requests": {"cpu": "10m", "memory": "24Mi"}, "limits": {"cpu": "20m", "memory": "48Mi"}}
    made, _ = SHOP.create(labelled_pod("bounded", {"spec": {"resources": bounds}}))
    ok("a pod with small resources for all its containers gets a sidecar", len(sidecars(made)) == 1 and made["spec"]["resources"] == bounds)
    check_quota(world, strict)


def check_quota(world, strict):
    """Checks that a sidecar gets a CPU limit by annotation where a quota requires one."""
    strict.kubectl("create", "quota", "room", "--hard=limits.cpu=2")
    wait_for("the quota is counted", lambda: strict.get("resourcequota", "room")["status"].get("used"))
    spec = RESTRICTED_SPEC | {"containers": [it | {"resources": {"limits": {"cpu": "100m"}}} for it in RESTRICTED_SPEC["containers"]]}
    said = wait_for("the quota is enforced", lambda: "limits.cpu for" in (it := strict.refusal(labelled_pod("unlimited", {"spec": spec}))) and it)
    world.ok("with a quota for CPU limits, the API server's error names the sidecar", "limits.cpu for: sidelock" in said, said)
    made, _ = strict.create(labelled_pod("limited", {"metadata": {"annotations": {"sidelock.dev/cpu-limit": "200m"}}, "spec": spec}))
    world.ok("the annotation makes the pod valid", len(sidecars(made)) == 1)
    strict.kubectl("delete", "quota", "room")


def check_workloads(world):
    """Checks that the injector changes pods, but not the templates of workloads."""
    template = {"metadata": {"labels": {"app": "cart", INJECT: "true"}}, "spec": SPEC}
    spec = {"selector": {"matchLabels": {"app": "cart"}}, "template": template}
    kept, _ = SHOP.create({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "cart"}, "spec": spec})
    world.ok("a Deployment's template is unchanged", [it["name"] for it in kept["spec"]["template"]["spec"]["initContainers"]] == ["migrate"])
    made = wait_for("the Deployment's pod", lambda: SHOP.pods("app=cart"))[0]
    world.ok("a Deployment's pods get a sidecar", len(sidecars(made)) == 1)
    SHOP.kubectl("delete", "deployment", "cart")


@contextlib.contextmanager
def mesh_webhook(world):
    """A webhook with Istio's name, which adds a proxy before all containers and an app at the end. Yields the lists that it reads."""
    authority, lists, name = Authority(world.new_folder()), [], "istio-sidecar-injector"
    patch = [
        {"op": "add", "path": "/spec/initContainers/0", "value": {"name": PROXY, "image": "a:1", "restartPolicy": "Always"}},
        {"op": "add", "path": "/spec/containers/-", "value": {"name": ADDED, "image": "a:1"}},
    ]

    def respond(_, body):
        review = json.loads(body)
        request = review.pop("request")
        lists.append(request["object"]["metadata"].get("annotations", {}).get(EXCLUDED_PORTS))
        changes = base64.b64encode(json.dumps(patch).encode()).decode()
        return review | {"response": {"uid": request["uid"], "allowed": True, "patchType": "JSONPatch", "patch": changes}}

    with https_server(authority.issue("mesh", f"IP:{TEST_ADDRESS}"), respond) as port:
        webhook = {
            "name": "mesh.example.org", "admissionReviewVersions": ["v1"], "sideEffects": "None", "objectSelector": {"matchLabels": {"mesh": "true"}},
            "clientConfig": {"url": f"https://{TEST_ADDRESS}:{port}/", "caBundle": base64.b64encode(authority.pem).decode()},
            "rules": [{"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"]}],
        }
        kind = "MutatingWebhookConfiguration"
        SHOP.apply({"apiVersion": "admissionregistration.k8s.io/v1", "kind": kind, "metadata": {"name": name}, "webhooks": [webhook]})
        try:
            yield lists
        finally:
            run("kubectl", "delete", kind, name)
