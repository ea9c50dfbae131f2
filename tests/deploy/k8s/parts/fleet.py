"""A second release joins the first one, and takes over half of the locks while apps use them."""

from harness.apps import claim, request
from harness.namespace import RESTRICTED
from harness.release import CORE, Release

FIRST, SECOND = "us-1", "eu-1"
# With so many locks, each cluster certainly has some.
LOCKS = 20
# Half of all slots, and the locks of the contenders.
SHARE, BUSY_MAX = 512, 5


def check(world):
    first = world.install({"core": {"replicas": 1}, "injector": {"replicas": 1}, "fleet": {"name": FIRST}})
    second, apps = Release(world.checkout, "sidelock-eu").ensure(RESTRICTED), world.apps
    # Both must trust the same CA.
    second.apply({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "sidelock-ca"}, "data": first.get("secret", "sidelock-ca")["data"]})
    fleet = {"name": SECOND, "join": f"{CORE}.{first.name}.svc:5627"}
    with world.contended("join and rebalance"):
        second.install({"core": {"replicas": 1}, "injector": {"enabled": False}, "fleet": fleet}, "--take-ownership")
        status = first.sidelock("fleet", "status", "--json")
        world.ok("when Helm returns, the first cluster knows the second one", SECOND in status.stdout, status.stdout + status.stderr)
        done = second.sidelock("fleet", "rebalance")
        moved = done.stdout.count(f"moved from {FIRST} to {SECOND}")
        world.ok("the second cluster gets its share, except slots with held locks", moved >= SHARE - BUSY_MAX, done.stdout[-500:] + done.stderr)
    pod = apps.contenders()[0]["metadata"]["name"]
    results = {claim(apps, pod, f"orders/{number}") for number in range(LOCKS)}
    world.ok("one sidecar takes locks of both clusters", results == {(201, "granted")}, str(results))
    _, mode = request(apps, pod, "GET", "/v1/mode")
    world.ok("the sidecar names both clusters", {it["name"] for it in mode["clusters"]} == {FIRST, SECOND}, str(mode))
    second.upgrade({})
    world.ok("an upgrade, which joins again, changes nothing", second.has_voters(1) and SECOND in first.sidelock("fleet", "status").stdout)
