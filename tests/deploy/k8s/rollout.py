"""Runs Kubernetes' own controllers for StatefulSets and disruption budgets: neither a rollout nor a drain may take the quorum.

The nodes' pods have no processes here. The test says which are ready. The keeper is real, with its own permissions.
"""

import json
import os

from cluster import wait_for
from controllers import make_namespace, pod_of
from installed import helm

NAMESPACE, NAME = "rollout", "sidelock-core"
VALUES = "injector.enabled=false,keeper.periodSeconds=1"


class StatefulSet:
    def __init__(self, world):
        self.world = world

    def get(self, *what):
        return self.world.kubectl.get(*what, "--namespace", NAMESPACE)

    def versions(self):
        """The label `version` of each pod, in the order of their numbers."""
        pods = self.get("pods", "--selector=app.kubernetes.io/component=core")["items"]
        return "".join(it["metadata"]["labels"]["version"] for it in pods)

    def expect(self, what, versions, strategy):
        def state():
            it = self.get("statefulset", NAME)
            is_observed = it["status"].get("observedGeneration") == it["metadata"]["generation"]
            return is_observed, self.versions(), it["spec"]["updateStrategy"]["type"]

        self.world.report.ok(what, wait_for(what, lambda: state() == (True, versions, strategy)), str(state()))

    def set_ready(self, ordinal, is_ready=True):
        # Long ago, so that minReadySeconds has passed.
        ready = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": "1971-01-01T00:00:00Z"}
        patch = json.dumps({"status": {"phase": "Running", "conditions": [ready]}})
        self.world.kubectl("patch", "pod", f"{NAME}-{ordinal}", "--namespace", NAMESPACE, "--subresource=status", "--type=merge", "--patch", patch)

    def upgrade(self, version):
        done = helm(self.world, "upgrade", "--install", "--set", f"{VALUES},core.podLabels.version={version}", namespace=NAMESPACE)
        self.world.report.ok(f"Helm applies version {version}", done.returncode == 0, done.stderr)


def check(world):
    plane, kubectl = world.control_plane, world.kubectl
    if not os.path.exists(os.path.join(plane.programs, "kube-controller-manager")):
        world.report.ignore("rollouts and drains", "kube-controller-manager comes only with micromamba")
        return
    kubectl("delete", "statefulsets", "--all", "--all-namespaces")
    world.kubelet.kill()
    plane.run("kube-controller-manager", f"--kubeconfig={kubectl.kubeconfig}", "--controllers=statefulset,disruption", "--leader-elect=false", "--secure-port=0")
    make_namespace(kubectl, NAMESPACE, plane.certificates.ca)
    nodes = StatefulSet(world)
    nodes.upgrade("a")
    nodes.expect("the controller creates three pods", "aaa", "RollingUpdate")
    keeper = pod_of(nodes.get("deployment", "sidelock-keeper"), "keeper")
    world.kubelet.run(kubectl.create(keeper)[0])
    down_before(world, nodes)
    down_during(nodes)
    drain(world, nodes)


def down_before(world, nodes):
    for ordinal in (1, 2):
        nodes.set_ready(ordinal)
    hook = pod_of(nodes.get("deployment", "sidelock-keeper"), "hook")
    hook["spec"]["containers"][0]["args"] = ["sh /keeper/keeper.sh guard"]
    hook = world.kubelet.run(world.kubectl.create(hook)[0])
    world.report.ok("the hook lets an upgrade go ahead while a node is down", hook.ended("keeper") == 0, hook.log("keeper"))
    nodes.upgrade("b")
    nodes.expect("only the node that is down is updated", "baa", "OnDelete")
    nodes.set_ready(0)
    nodes.expect("the rollout continues when it is ready", "bab", "RollingUpdate")
    nodes.set_ready(2)
    nodes.expect("a rollout does not pause for its own restarts", "bbb", "RollingUpdate")
    nodes.set_ready(1)


def down_during(nodes):
    nodes.upgrade("c")
    nodes.expect("the next rollout begins with the last node", "bbc", "RollingUpdate")
    nodes.set_ready(0, False)
    nodes.expect("a failure during a rollout pauses it", "bbc", "OnDelete")
    nodes.set_ready(2)
    nodes.expect("the failed node is next, not the healthy one", "cbc", "OnDelete")
    nodes.set_ready(0)
    nodes.expect("the rollout ends", "ccc", "RollingUpdate")


def drain(world, nodes):
    world.kubectl("scale", "statefulset", NAME, "--replicas=5", "--namespace", NAMESPACE)
    wait_for("five pods", lambda: nodes.versions() == "ccccc")
    for ordinal in (1, 3, 4):
        nodes.set_ready(ordinal)

    def budget():
        status = nodes.get("poddisruptionbudget", NAME)["status"]
        return status["currentHealthy"], status["disruptionsAllowed"]

    world.report.ok("after `kubectl scale`, a drain may stop two of five nodes", wait_for("the budget", lambda: budget() == (5, 2)), str(budget()))
