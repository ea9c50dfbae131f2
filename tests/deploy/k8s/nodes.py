"""The nodes of a Sidelock cluster: pods of the chart's StatefulSet, which the test starts and stops one by one.

Only the keeper changes the cluster's membership.
"""

import json

from controllers import claims_of, pod_of

NAME = "sidelock-core"
# The maximum number of nodes in this test.
MOST = 5


class Nodes:
    """The pods, by ordinal."""

    def __init__(self, world, workload):
        self.world, self.workload, self.pods = world, workload, {}
        self.namespace = workload["metadata"]["namespace"]
        domain = f"{self.namespace}.svc.cluster.local"
        self.addresses = [world.network.reserve() for _ in range(MOST)]
        hosts = {f"{NAME}-{ordinal}.{workload['spec']['serviceName']}.{domain}": address for ordinal, address in enumerate(self.addresses)}
        # The Service leads to any ready node.
        service = {f"{NAME}.{name}": self.addresses[0] for name in (domain, f"{self.namespace}.svc")}
        world.kubelet.hosts |= hosts | service

    def begin(self, ordinal):
        name = f"{NAME}-{ordinal}"
        self.world.kubectl.apply(claims_of(self.workload, name))
        pod, _ = self.world.kubectl.create(pod_of(self.workload, name))
        self.pods[ordinal] = self.world.kubelet.begin(pod, self.addresses[ordinal])

    def end(self, ordinal):
        self.pods.pop(ordinal).stop()
        # There is no kubelet that would confirm the deletion, so force it.
        self.world.kubectl("delete", "pod", f"{NAME}-{ordinal}", "--namespace", self.namespace, "--force", "--grace-period=0")

    def scale(self, replicas):
        self.world.kubectl("scale", "statefulset", NAME, f"--replicas={replicas}", "--namespace", self.namespace)

    def sidelock(self, *arguments):
        """Runs a command of sidelock in the first node's pod."""
        return self.world.kubectl.tried("exec", f"{NAME}-0", "--namespace", self.namespace, "--container=core", "--", "/sidelock", *arguments)

    def voters(self):
        """The ids of the voters, as seen by the first node."""
        done = self.sidelock("cluster", "status", "--json")
        return {it["node"] for it in json.loads(done.stdout)["members"] if it["role"] == "voter"} if done.returncode == 0 else set()

    def claims(self):
        """The ordinals of the volume claims that are not being deleted."""
        found = self.world.kubectl.get("persistentvolumeclaims", "--namespace", self.namespace)["items"]
        return {int(it["metadata"]["name"].rpartition("-")[2]) for it in found if "deletionTimestamp" not in it["metadata"]}
