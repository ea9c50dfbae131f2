"""Installs the chart with Helm into a real API server, and runs its pods: the hook, the keeper, three nodes and an injector.

Later parts use these pods. Helm runs no hooks here, because it would wait for a controller of Jobs. The test runs the hook's
pod before the installation, as Helm would.
"""

import json

import nodes
import telemetry
from cluster import wait_for
from controllers import endpoints, make_namespace, pod_of, selects
from helm import NAMESPACE, RELEASE, CHART, find
from accepted import RESTRICTED, webhooks
from control_plane import ISSUER

HOOK = "sidelock-hook"
FIRST_NAME = "us-1"
# An access rule for the part `claims`, and a short period for the keeper.
VALUES = ["--set-json", 'rules=[{"identities": ["system:serviceaccount:shop:cart"], "prefixes": ["shop/"], "may": ["read", "claim"]}]']
VALUES += ["--set", f"keeper.periodSeconds=1,fleet.name={FIRST_NAME}"]


def check(world):
    make_namespace(world.kubectl, NAMESPACE, world.control_plane.certificates.ca, RESTRICTED)
    VALUES.extend(telemetry.listen(world))
    hook(world)
    install(world)
    rights(world)
    keeper(world)
    cluster(world)
    world.injector = injector(world)


def hook(world):
    """Runs the hook's pod, which fetches the token keys with its own script, service account and permissions."""
    kubectl, ok = world.kubectl, world.report.ok
    objects = [it for it in world.helm.objects() if "pre-install" in it["metadata"].get("annotations", {}).get("helm.sh/hook", "")]
    kubectl.apply([it for it in objects if it["kind"] != "Job"])
    running = hook_pod(world, "sidelock-hook-1")
    ok("the hook succeeds before there is a cluster", running.ended("keeper") == 0, running.log("keeper"))
    stored = kubectl.get("configmap", "sidelock-tokens", "--namespace", NAMESPACE)["data"]
    ok("the hook has fetched the issuer of the tokens", stored.get("issuer") == ISSUER, str(stored))
    keys = json.loads(kubectl("get", "--raw", "/openid/v1/jwks"))
    ok("the hook has fetched the keys of the API server", json.loads(stored.get("jwks.json", "{}")) == keys and len(keys["keys"]) == 1, str(stored))


def hook_pod(world, name):
    """Runs a pod of the hook's Job, rendered for three nodes."""
    pod, _ = world.kubectl.create(pod_of(find(world.helm.objects(), "Job", HOOK), name))
    return world.kubelet.run(pod)


def helm(world, verb, *arguments, namespace=NAMESPACE):
    where = world.helm.environment | {"KUBECONFIG": world.kubectl.kubeconfig}
    chart = [] if verb == "uninstall" else [CHART]
    return world.helm.run(verb, RELEASE, *chart, "--namespace", namespace, "--no-hooks", *arguments, environment=where)


def made(world):
    """The certificates and the webhook's CA. Helm would create new ones if it did not find the existing ones."""
    secrets = [world.kubectl.get("secret", f"sidelock-{it}", "--namespace", NAMESPACE)["data"] for it in ("ca", "core-tls", "injector-tls")]
    webhook = world.kubectl.get(*webhooks(world.helm.objects()))
    return secrets, [it["clientConfig"]["caBundle"] for it in webhook["webhooks"]]


def install(world):
    done = helm(world, "install", *VALUES)
    world.report.ok("Helm installs the chart", done.returncode == 0 and "STATUS: deployed" in done.stdout, done.stdout + done.stderr)
    before = made(world)
    done = helm(world, "upgrade", *VALUES)
    world.report.ok("Helm upgrades the chart", done.returncode == 0 and "REVISION: 2" in done.stdout, done.stdout + done.stderr)
    world.report.ok("an upgrade keeps the certificates", made(world) == before)


def rights(world):
    """Checks the keeper's permissions with `kubectl auth can-i`."""
    account = f"system:serviceaccount:{NAMESPACE}:sidelock-keeper"
    for wanted, verb, thing in (
        ("yes", "get", "statefulset/sidelock-core"), ("yes", "list", "pods"), ("yes", "create", "pods/sidelock-core-0 --subresource=exec"),
        ("yes", "delete", "persistentvolumeclaim/data-sidelock-core-1"), ("yes", "patch", "configmap/sidelock-tokens"),
        ("no", "delete", "persistentvolumeclaim/data-sidelock-core-0"), ("no", "create", "pods/another --subresource=exec"),
        ("no", "get", "secret/sidelock-core-tls"), ("no", "patch", "configmap/sidelock-rules"), ("no", "create", "pods"),
    ):
        done = world.kubectl.tried("auth", "can-i", verb, *thing.split(), "--namespace", NAMESPACE, "--as", account)
        may = "may" if wanted == "yes" else "may not"
        world.report.ok(f"the keeper {may} {verb} {thing}", done.stdout.strip() == wanted, done.stdout + done.stderr)


def keeper(world):
    workload = world.kubectl.get("deployment", "sidelock-keeper", "--namespace", NAMESPACE)
    pod, _ = world.kubectl.create(pod_of(workload, "sidelock-keeper-1"))
    world.keeper = world.kubelet.run(pod)
    log = wait_for("the keeper's first log line", lambda: world.keeper.log("keeper"), 30) or ""
    world.report.ok("the keeper fetches the token keys", f"fetched the token keys of {ISSUER}" in log, log)


def start_nodes(world, namespace):
    """Starts all nodes at once, because a cluster forms only when all its nodes are there."""
    workload = world.kubectl.get("statefulset", nodes.NAME, "--namespace", namespace)
    started = nodes.Nodes(world, workload)
    for ordinal in range(workload["spec"]["replicas"]):
        started.begin(ordinal)
    for pod in started.pods.values():
        pod.wait()
    return started


def cluster(world):
    world.nodes = start_nodes(world, NAMESPACE)
    world.report.ok("three nodes are ready", len(world.nodes.pods) == 3)
    world.report.ok("`sidelock cluster status` in a node's pod shows three voters", world.nodes.voters() == {1, 2, 3})


def injector(world):
    kubectl, ok = world.kubectl, world.report.ok
    pod, _ = kubectl.create(pod_of(kubectl.get("deployment", "sidelock-injector", "--namespace", NAMESPACE), "sidelock-injector-1"))
    running = world.kubelet.run(pod)
    version = json.loads(kubectl("get", "--raw", "/version"))
    log = running.log("injector")
    ok("the injector reads the version of the API server", f'"kubernetes":"{version["major"]}.{version["minor"]}"' in log, log)
    service = kubectl.get("service", "sidelock-injector", "--namespace", NAMESPACE)
    ok("the webhook's Service selects the injector", selects(service, pod), str(service["spec"]))
    kubectl.apply([endpoints(service, pod, [running.address])])
    return running
