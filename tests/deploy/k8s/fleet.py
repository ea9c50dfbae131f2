"""Installs a second Sidelock cluster that joins the first one, and takes locks of both through one sidecar.

Both trust the same CA: the test copies it before the installation, as the chart's README says.
"""

from accepted import RESTRICTED
from claims import claim, started
from controllers import make_namespace, pod_of
from helm import NAMESPACE, find
from injection import SHOP
from installed import FIRST_NAME, VALUES, helm, start_nodes

SECOND, NAME = "locks-eu", "eu-1"
SETTINGS = {"core": {"replicas": 1}, "injector": {"enabled": False}, "fleet": {"name": NAME, "join": f"sidelock-core.{NAMESPACE}.svc:5627"}}
# With so many locks, each cluster certainly has some.
LOCKS = 20


def check(world):
    make_namespace(world.kubectl, SECOND, world.control_plane.certificates.ca, RESTRICTED)
    copy(world, "secret", "sidelock-ca")
    # The hook would fetch the same keys again.
    copy(world, "configmap", "sidelock-tokens")
    objects = world.helm.objects(values=SETTINGS, namespace=SECOND)
    # Of several values for one setting, Helm takes the last.
    settings = f"core.replicas=1,injector.enabled=false,fleet.name={NAME},fleet.join={SETTINGS['fleet']['join']}"
    arguments = [*VALUES, "--take-ownership", "--set", settings]
    done = helm(world, "install", *arguments, namespace=SECOND)
    world.report.ok("Helm installs a second cluster with the CA of the first one", done.returncode == 0, done.stdout + done.stderr)
    second = start_nodes(world, SECOND)
    join(world, objects)
    done = second.sidelock("fleet", "rebalance")
    world.report.ok("the second cluster gets its share of the locks", done.returncode == 0, done.stdout + done.stderr)
    use(world)


def copy(world, kind, name):
    """Copies an object of the first release into the namespace of the second one."""
    it = world.kubectl.get(kind, name, "--namespace", NAMESPACE)
    world.kubectl.apply([{"apiVersion": "v1", "kind": it["kind"], "metadata": {"name": name, "namespace": SECOND}, "data": it["data"]}])


def join(world, objects):
    """Runs the job that Helm would run after the installation."""
    hooks = [it for it in objects if it["metadata"]["name"] == "sidelock-fleet"]
    world.kubectl.apply([it for it in hooks if it["kind"] not in ("Job", "NetworkPolicy")])
    pod, _ = world.kubectl.create(pod_of(find(hooks, "Job", "sidelock-fleet"), "sidelock-fleet-1"))
    job = world.kubelet.begin(pod)
    world.report.ok("the job joins the first cluster", job.ended("keeper") == 0, job.log("keeper"))
    done = world.nodes.sidelock("fleet", "status", "--json")
    world.report.ok("the first cluster knows the second one", NAME in done.stdout, done.stdout + done.stderr)


def use(world):
    pod = started(world, "traveller", SHOP, "cart")
    results = [claim(pod, f"orders/{number}") for number in range(100, 100 + LOCKS)]
    world.report.ok("one sidecar takes locks of both clusters", set(results) == {(201, "granted")}, f"{results}; {pod.log('sidelock')}")
    status, mode = pod.request("GET", "/v1/mode")
    used = {it["name"] for it in mode.get("clusters", [])}
    world.report.ok("the sidecar names both clusters", status == 200 and used == {FIRST_NAME, NAME}, str(mode))
