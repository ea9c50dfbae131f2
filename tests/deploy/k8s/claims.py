"""Runs injected pods and checks their identities, with real service account tokens and the keys that the hook has fetched."""

import telemetry
from controllers import account, make_namespace
from helm import NAMESPACE, find
from injection import SHOP, labelled_pod

BANK = "bank"
ASLEEP = [{"name": "app", "image": "registry.example/app:1", "command": ["/bin/sleep", "infinity"]}]
AUDIENCE = "another"


def check(world):
    make_namespace(world.kubectl, BANK, world.control_plane.certificates.ca)
    world.kubectl.apply([account("till", SHOP), account("cart", BANK)])
    telemetry.create_secret(world, SHOP)
    mine = started(world, "mine", SHOP, "cart")
    granted(world, mine)
    refused(world)
    commands(world)


def started(world, name, namespace, account_name, audience=None):
    """Starts a pod with this service account. With `audience`, its token has another audience than the injector has set."""
    spec = {"serviceAccountName": account_name, "initContainers": [], "containers": ASLEEP}
    pod = labelled_pod(name, {"metadata": {"namespace": namespace}, "spec": spec})
    if audience:
        pod, _ = world.kubectl.create(pod, "--dry-run=server")
        for volume in pod["spec"]["volumes"]:
            for source in volume.get("projected", {}).get("sources", []):
                if source.get("serviceAccountToken", {}).get("audience"):
                    source["serviceAccountToken"]["audience"] = audience
        kept = {key: value for key, value in pod["metadata"].items() if key in ("name", "namespace", "labels", "annotations")}
        pod = pod | {"metadata": kept}
    made, _ = world.kubectl.create(pod)
    return world.kubelet.run(made)


def claim(pod, lock):
    """Returns (status, problem code or claim state) of a claim."""
    result = pod.request("PUT", f"/v1/claims/{lock.replace('/', '-')}", {"lock": lock, "wait_ms": 10_000, "ttl_ms": 5_000})
    return (result[0], result[1].get("code") or result[1].get("state")) if result else None


def granted(world, pod):
    ok = world.report.ok
    result = claim(pod, "orders/1")
    ok("a pod with a service account token can take a lock", result == (201, "granted"), f"{result}; {pod.log('sidelock')}")
    status, lock = pod.request("GET", "/v1/locks/orders%2F1")
    ok("the lock's holder has the pod's name", status == 200 and f"{SHOP}/mine" in str(lock), str(lock))
    files = pod.volumes["sidelock-identity"]
    with open(f"{files}/token") as file:
        token = file.read()
    reviewed = world.kubectl.review(token, "sidelock")
    ok("the API server confirms the identity in the token", reviewed["user"]["username"] == f"system:serviceaccount:{SHOP}:cart", str(reviewed))


def refused(world):
    ok = world.report.ok
    for what, name, namespace, account_name in (("another account", "till", SHOP, "till"), ("an account of this name elsewhere", "elsewhere", BANK, "cart")):
        result = claim(started(world, name, namespace, account_name), "orders/2")
        ok(f"the access rules forbid the lock to {what}", result == (403, "forbidden"), str(result))
    pod = started(world, "audience", SHOP, "cart", AUDIENCE)
    result = claim(pod, "orders/3")
    ok("the nodes refuse a token with another audience", result is not None and result[0] == 503, f"{result}; {pod.log('sidelock')}")


def commands(world):
    """Runs two pods that end: an app with `sidelock run`, and the pod of `helm test`."""
    ok, kubectl = world.report.ok, world.kubectl
    command = ["/sidelock", "run", "--wait=30", "orders/4", "--", "/sidelock", "version"]
    spec = {"serviceAccountName": "cart", "initContainers": [], "containers": [{"name": "app", "image": "registry.example/app:1", "command": command}]}
    made, _ = kubectl.create(labelled_pod("job", {"spec": spec}))
    pod = world.kubelet.begin(made)
    ok("`sidelock run` finds the sidecar through the injected variable", pod.ended("app") == 0, pod.log("app"))
    objects = [it for it in world.helm.objects() if it["metadata"]["name"] == "sidelock-test" and it["kind"] != "NetworkPolicy"]
    kubectl.apply([it for it in objects if it["kind"] != "Pod"])
    made, _ = kubectl.create(find(objects, "Pod", "sidelock-test"))
    pod = world.kubelet.begin(made)
    ok(f"the pod of `helm test` in {NAMESPACE} succeeds", pod.ended("app") == 0, pod.log("app") + pod.log("sidelock"))
