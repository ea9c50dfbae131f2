"""The chart's network policies, and the manual's rule for egress, enforced by kube-network-policies."""

import contextlib
import os
import re
import shutil
import subprocess
from pathlib import Path

import yaml

from harness.apps import claim, granted, idle_pod
from harness.commands import attempt, merged, wait_for
from harness.images import ROOT
from harness.machines import MACHINES, TEST_ADDRESS
from harness.namespace import INJECT, RESTRICTED, Namespace
from harness.release import CORE, NAME, Release
from parts.recovery import NEVER, wait_jobs

ACCOUNT = Path("/run/secrets/kubernetes.io/serviceaccount")
QUEUE = "100"
POLICIES = [{"prefix": "orders/", "max_hold_ms": 60_000}]
ONE_NODE = {"core": {"replicas": 1, "nodeSelector": {"kubernetes.io/hostname": MACHINES[0]}}, "injector": {"replicas": 1}}


@contextlib.contextmanager
def enforcing(world):
    system = Namespace("kube-system")
    if not system.has("serviceaccount", "enforcer"):
        system.kubectl("create", "serviceaccount", "enforcer")
        system.kubectl("create", "clusterrolebinding", "enforcer", "--clusterrole=view", "--serviceaccount=kube-system:enforcer")
    # This /run belongs to the cluster's mount namespace.
    ACCOUNT.mkdir(parents=True, exist_ok=True)
    (ACCOUNT / "token").write_text(system.kubectl("create", "token", "enforcer"))
    shutil.copy(world.work / "pki/ca.crt", ACCOUNT)
    variables = os.environ | {"KUBERNETES_SERVICE_HOST": TEST_ADDRESS, "KUBERNETES_SERVICE_PORT": "6443"}
    with contextlib.ExitStack() as stack:
        for machine in MACHINES:
            inside = ("nsenter", f"--net=/run/netns/{machine}")
            options = ("--disable-nri", "--metrics-bind-address=127.0.0.1:9080", f"--nfqueue-id={QUEUE}", f"--hostname-override={machine}", "--fail-open")
            log = stack.enter_context((world.work / f"logs/{machine}-policies.log").open("w"))
            enforcer = stack.enter_context(subprocess.Popen([*inside, world.images.cache / "istio/kube-network-policies", *options], env=variables, stderr=log))
            stack.callback(enforcer.terminate)
            wait_for("the enforcer reads its queue", lambda inside=inside: QUEUE in attempt(*inside, "cat", "/proc/net/netfilter/nfnetlink_queue").stdout.split())
            # Its own rules need a kernel with CONFIG_NFT_QUEUE. This rule works without.
            rule = ("FORWARD", "--match", "conntrack", "--ctstate", "NEW", "--jump", "NFQUEUE", "--queue-num", QUEUE)
            stack.enter_context(world.machines.iptables_rule(machine, "mangle", *rule))
        yield


def open_ports(world, namespace, pod):
    """The ports of the first node that this pod reaches."""
    address = world.release.nodes()[0]["status"]["podIP"]
    namespace.wait_ready(pod)
    connect = "import socket, sys; socket.create_connection((sys.argv[1], sys.argv[2]), 3)"
    return [port for port in (5626, 5627) if namespace.attempt("exec", pod, "--container=app", "--", "python3", "-c", connect, address, str(port)).returncode == 0]


def check(world):
    world.clear()
    with enforcing(world):
        release = world.install(ONE_NODE | {"fleet": {"name": "main"}, "backup": {"enabled": True, "schedule": NEVER}})
        apps, others = world.apps, Namespace("others").ensure()
        apps.create(idle_pod("usual"))
        others.create(merged(idle_pod("stranger"), {"metadata": {"labels": {INJECT: "false"}}}))
        world.eventually("a pod with a sidecar reaches only the port for sidecars", lambda: open_ports(world, apps, "usual") == [5626])
        world.ok("it gets a lock", granted(apps, "usual", "one"))
        world.ok("a pod without a sidecar reaches no port", open_ports(world, others, "stranger") == [])
        world.ok("the backup and `helm test` succeed", wait_jobs(release, "backup") and release.helm("test", NAME))
        check_host_network(world)
        check_egress(world)
        check_fleet(world)


def check_host_network(world):
    apps, more = world.apps, {"metadata": {"annotations": {"sidelock.dev/socket": "true"}}}
    apps.create(merged(idle_pod("host", hostNetwork=True, dnsPolicy="ClusterFirstWithHostNet", nodeName=MACHINES[1]), more))
    world.ok("a pod with hostNetwork on another machine is blocked", open_ports(world, apps, "host") == [])
    world.release.upgrade({"networkPolicy": {"sidecars": [{"ipBlock": {"cidr": "10.200.0.0/24"}}]}}, "--wait")
    command = ("exec", "host", "--container=app", "--", "sidelock", "run", "--wait=10", "host", "--", "true")
    world.eventually("with an ipBlock for the machines, it gets a lock", lambda: apps.attempt(*command).returncode == 0)
    world.ok("the port for operators stays closed to it", open_ports(world, apps, "host") == [5626])


def check_egress(world):
    # The DNS servers of this cluster are no pods.
    dns = {"to": [{"ipBlock": {"cidr": f"{TEST_ADDRESS}/32"}}], "ports": [{"protocol": "UDP"}]}
    spec = {"podSelector": {}, "policyTypes": ["Egress"], "egress": [dns]}
    shop = Namespace("shop").ensure()
    shop.apply({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "closed"}, "spec": spec})
    world.wait_injection()
    shop.create(idle_pod("cart"))
    world.eventually("a namespace that denies egress reaches no node", lambda: open_ports(world, shop, "cart") == [])
    blocks = re.findall(r"```yaml\n(.*?)```", (ROOT / "helm/sidelock/README.md").read_text(), re.DOTALL)
    shop.apply(*(yaml.safe_load(it) for it in blocks if "kind: NetworkPolicy" in it))
    world.eventually("with the manual's policy, its pod gets a lock", lambda: claim(shop, "cart", "two") == (201, "granted"))


def check_fleet(world):
    """The job that sets the policies calls all clusters."""
    first, second = world.release, Release(world.checkout, "sidelock-eu").ensure(RESTRICTED)
    second.apply({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "sidelock-ca"}, "data": first.get("secret", "sidelock-ca")["data"]})
    fleet = {"name": "eu-1", "join": f"{CORE}.{first.name}.svc:5627"}
    second.install(merged(ONE_NODE, {"injector": {"enabled": False}, "fleet": fleet}), "--take-ownership")
    first.upgrade({"policies": POLICIES}, "--wait")
    listed = [it.sidelock("policies", "list").stdout for it in (first, second)]
    world.ok("both clusters of a fleet get the policies of one release", all("orders/" in it for it in listed), str(listed))
