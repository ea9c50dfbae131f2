"""Rollouts of apps, injectors and nodes, also while a node is down."""

import contextlib

from harness.apps import APPS
from harness.commands import wait_for
from harness.namespace import is_ready
from harness.release import CORE, HTTP_PORT, component

# As in most clusters. Sidecars and nodes then get the old address of a restarted node for that long.
DNS_CACHE_SECONDS = 30


def uids(pods):
    return {it["metadata"]["uid"] for it in pods}


def apps(world):
    world.usual_release()
    with world.contended("rollout of the apps"):
        before = uids(world.apps.contenders())
        world.manual.run("Upgrade and roll back", "rollout restart", APPS=APPS)
        world.ok("all pods are new", not before & uids(world.apps.contenders()))


def injector(world):
    release = world.usual_release()
    with world.contended("rollout of the injectors"):
        before, answers = uids(release.pods(component("injector"))), []
        release.kubectl("rollout", "restart", "deployment/sidelock-injector")

        def is_replaced():
            answers.append(world.is_injecting())
            return not before & uids(release.pods(component("injector")))

        wait_for("the old injectors are gone", is_replaced, pause=0.1)
        world.ok("meanwhile, every new pod gets a sidecar", all(answers), str(answers))


def nodes(world):
    release = world.usual_release()
    with world.machines.dns_cache(DNS_CACHE_SECONDS), world.contended("rollout of the nodes"):
        before, incarnations = uids(release.nodes()), release.incarnations()
        release.upgrade({"core": {"podLabels": {"version": "slow-dns"}}}, "--wait", "--timeout=6m")
        world.ok("when Helm returns, all pods are new and ready", release.is_healthy() and not before & uids(release.nodes()))
    world.ok("the nodes keep their incarnations", release.incarnations() == incarnations)


class GuardedRollout:
    """Each upgrade gives the pods' template another one-letter label."""

    def __init__(self, world):
        self.world, self.release = world, world.usual_release()

    def upgrade(self, version, *options):
        self.release.upgrade({"core": {"podLabels": {"version": version}}}, *options)

    def state(self):
        """The pods' labels, in upper case where the pod is ready, and the strategy."""
        labels = [(it["metadata"]["labels"]["version"], is_ready(it)) for it in self.release.nodes()]
        strategy = self.release.get("statefulset", CORE)["spec"]["updateStrategy"]["type"]
        return "".join(label.upper() if ready else label for label, ready in labels), strategy

    def expect(self, what, versions, strategy):
        self.world.eventually(what, lambda: self.state() == (versions, strategy))


def guard(world):
    rollout = GuardedRollout(world)
    release, machines = rollout.release, world.machines
    rollout.upgrade("a", "--wait")
    with world.contended("a node is down before the rollout"):
        with machines.unmountable(*release.volume_names(0)):
            release.delete_nodes(0)
            rollout.upgrade("b")
            rollout.expect("only the node that is down is updated", "bAA", "OnDelete")
        rollout.expect("the rollout continues when it is ready", "BBB", "RollingUpdate")
    with world.contended("a node fails during the rollout"), contextlib.ExitStack() as faults:
        with machines.unmountable(*release.volume_names(2)):
            rollout.upgrade("c")
            rollout.expect("the next rollout begins with the last node", "BBc", "RollingUpdate")
            # The node still votes, so the apps keep their locks.
            faults.enter_context(machines.failing_probes(release.nodes()[0], HTTP_PORT))
            rollout.expect("a failure during a rollout pauses it", "bBc", "OnDelete")
        rollout.expect("the rollout ends", "CCC", "RollingUpdate")
        created = [it["metadata"]["creationTimestamp"] for it in release.nodes()]
        world.ok("the failed node was updated before the healthy one", created[0] < created[1], str(created))
