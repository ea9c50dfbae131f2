"""Sidecars identify themselves with service account tokens, and the nodes apply the access rules to them."""

import json
import time

from harness.apps import claim, granted, idle_pod, request
from harness.commands import run, wait_for
from harness.namespace import Namespace
from harness.release import CORE, NAME
from parts.injection import SHOP

FORBIDDEN = (403, "forbidden")


def token(namespace, account, audience="sidelock"):
    return namespace.kubectl("create", "token", account, f"--audience={audience}").strip()


def start_with(name, given_token, prefix):
    """Starts a pod whose owner has written its sidecar: as the injector would, but with another token and prefix."""
    made, _ = SHOP.create(idle_pod(name), "--dry-run=server")
    arguments = made["spec"]["initContainers"][0]["args"]
    arguments[arguments.index("--name-prefix") + 1] = prefix
    sources = next(it for it in made["spec"]["volumes"] if it["name"] == "sidelock-identity")["projected"]["sources"]
    sources[:] = [{"secret": {"name": name}} if "serviceAccountToken" in it else it for it in sources]
    metadata = {key: made["metadata"][key] for key in ("name", "labels", "annotations")}
    secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": {"token": given_token}}
    SHOP.apply(secret, made | {"metadata": metadata})


def decision(namespace, pod, lock):
    """The first answer that comes from the cluster."""
    namespace.wait_ready(pod)
    return wait_for(f"a decision for {pod}", lambda: (it := claim(namespace, pod, lock))[0] != 503 and it)


def access_rules(world):
    release, ok = world.usual_release(), world.ok
    SHOP.ensure(accounts=["cart", "till"])
    bank = Namespace("bank").ensure(accounts=["cart"])
    if not release.has("serviceaccount", "sidelock-test"):
        release.helm("test", NAME)
    for namespace, account in ((SHOP, "cart"), (SHOP, "till"), (bank, "cart")):
        namespace.create(idle_pod(account, serviceAccountName=account))
    cart, test = token(SHOP, "cart"), token(release, "sidelock-test")
    forged = f"{cart.rpartition('.')[0]}.{test.rpartition('.')[2]}"
    for name, given, prefix in (
        ("copied", cart, "shop/"), ("intruder", cart, "sidelock-test/"), ("tester", test, "shop/"),
        ("audience", token(SHOP, "cart", "another"), "shop/"), ("forged", forged, "shop/"),
    ):
        start_with(name, given, prefix)

    for what, namespace, pod, wanted in (
        ("a pod whose account has a rule", SHOP, "cart", (201, "granted")),
        ("a pod with a copy of such a token", SHOP, "copied", (201, "granted")),
        ("another account", SHOP, "till", FORBIDDEN),
        ("an account of this name elsewhere", bank, "cart", FORBIDDEN),
        ("the account of `helm test`, for the shop's lock", SHOP, "tester", FORBIDDEN),
        ("the shop's account, for the lock of `helm test`", SHOP, "intruder", FORBIDDEN),
    ):
        result = decision(namespace, pod, f"orders/{pod}")
        ok(f"{what}: {wanted[1]}", result == wanted, str(result))
    granted(SHOP, "cart", "named", ttl_ms=60_000)
    _, lock = request(SHOP, "cart", "GET", "/v1/locks/named")
    ok("the lock's holder has the pod's name", "shop/cart" in str(lock["holders"]), str(lock))
    for what, pod, reason in (("another audience", "audience", "InvalidAudience"), ("a wrong signature", "forged", "InvalidSignature")):
        SHOP.wait_ready(pod)
        world.eventually(f"the nodes refuse a token with {what}", lambda reason=reason: reason in release.node_logs())
        result = claim(SHOP, pod, "orders/refused", wait_ms=0)
        ok(f"a token with {what} gets no lock", result[0] == 503, str(result))


def rotation(world):
    """Kubernetes gets a new signing key and a new issuer, as when AKS turns on OIDC. The contenders keep their earlier tokens."""
    release, apps = world.usual_release(), world.apps

    def reloads():
        logs = (release.log(f"{CORE}-{it}", "core").splitlines() for it in range(3))
        return [sum("files reloaded" in line and "jwks.json" in line for line in log) for log in logs]

    with world.contended("new key and issuer"):
        nodes, before = release.node_uids(), reloads()
        issuer = world.machines.rotate_token_key()
        began = time.monotonic()
        wait_for("all nodes have the new key", lambda: all(map(int.__gt__, reloads(), before)), pause=0.2)
        print(f"        all nodes have the new key after {time.monotonic() - began:.0f} s")
        apps.create(idle_pod("newcomer"))
        result = decision(apps, "newcomer", "orders/1")
        world.ok("a pod with a token of the new key and issuer gets a lock", result == (201, "granted"), str(result))
        world.ok("no node has restarted", release.node_uids() == nodes)
        is_notified = ["sidelock.dev/token-keys-changed" in it["metadata"]["annotations"] for it in release.nodes()]
        world.ok("the keeper has made the kubelets update the files", all(is_notified))
        world.ok("a restarted node will start with the new issuer", release.get("configmap", "sidelock-tokens")["data"]["issuer"] == issuer)
        # Only new connections check the earlier tokens.
        for ordinal in (release.status()["leader"] - 1, release.status()["leader"] % 3):
            release.delete_nodes(ordinal)
            wait_for("a restarted node rejoins", release.is_healthy)
        world.ok("the nodes agree on their settings", "differ" not in release.sidelock("cluster", "status").stdout)


def keys_from_values(world):
    """Replaces the keys that the keeper has fetched by keys from the values."""
    release = world.install({"core": {"replicas": 1}, "injector": {"replicas": 1}})
    issuer = json.loads(run("kubectl", "get", "--raw", "/.well-known/openid-configuration"))["issuer"]
    tokens = {"source": "values", "issuer": issuer, "jwks": run("kubectl", "get", "--raw", "/openid/v1/jwks")}
    release.upgrade({"tokens": tokens}, "--take-ownership", "--force-conflicts", "--wait")
    release.delete_nodes(0)
    world.apps.create(idle_pod("reader"))
    result = decision(world.apps, "reader", "orders/1")
    world.ok("with the keys from the values, a pod gets a lock", result == (201, "granted"), str(result))
