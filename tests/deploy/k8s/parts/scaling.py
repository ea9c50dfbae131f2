"""The keeper changes the members of the Sidelock cluster when the StatefulSet grows or shrinks."""

import json

from harness.release import CORE

SECTION = "Add or remove nodes"
POLICY = {"prefix": "apps/jobs/", "max_claims": 1000, "max_hold_ms": 2_592_000_000}


def with_helm(world):
    world.usual_release()
    grow_and_shrink(world)


def grow_and_shrink(world):
    release = world.release
    with world.contended("from 3 to 5 to 3 nodes"):
        before = release.node_uids()
        world.manual.run(SECTION, "core.replicas", NODES="5")
        world.eventually("two more nodes become voters", lambda: release.is_healthy(5))
        world.manual.run(SECTION, "core.replicas", NODES="3")
        world.ok("when Helm returns, two nodes have left", release.has_voters(3))
        world.eventually("the keeper deletes their volumes, and no others", lambda: set(release.volumes()) == {0, 1, 2})
    world.ok("no other node has restarted", release.node_uids() == before)


def with_kubectl(world):
    """Also the sizes 1 and 0. It leaves the StatefulSet with a size that Helm did not set."""
    release = world.usual_release()
    world.is_usual = False

    def scale(replicas):
        release.kubectl("scale", "statefulset", CORE, f"--replicas={replicas}")

    def budget():
        status = release.get("poddisruptionbudget", CORE)["status"]
        return status["currentHealthy"], status["disruptionsAllowed"]

    with world.contended("kubectl scale"):
        scale(5)
        world.eventually("two nodes without peers join", lambda: release.is_healthy(5))
        world.eventually("a drain may stop two of five nodes", lambda: budget() == (5, 2))
        before = release.incarnations()
        scale(3)
        world.eventually("two stopped nodes are removed", lambda: release.is_healthy(3))
        world.eventually("their volumes are deleted", lambda: set(release.volumes()) == {0, 1, 2})
    with world.contended("from 3 to 5 to 1 node"):
        release.upgrade({"core": {"replicas": 5}}, "--force-conflicts")
        world.eventually("two nodes join again, although all five list each other as peers", lambda: release.is_healthy(5))
        after = release.incarnations()
        world.ok("their new disks are new incarnations", after == before | {it: before[it] + 1 for it in (4, 5)}, f"{before} {after}")
        release.upgrade({"core": {"replicas": 1}})
        world.eventually("one node continues alone", lambda: release.is_healthy(1))
        world.eventually("the volumes of four nodes are deleted", lambda: set(release.volumes()) == {0})
    world.apps.park("pause")
    with world.contended("from 1 to 0 to 1 node", may_lose=lambda _: True):
        scale(0)
        world.eventually("the last node stops", lambda: not release.nodes())
        scale(1)
        world.eventually("it starts again", lambda: release.is_healthy(1))
    world.ok("after the pause, a durable lock is still held", world.apps.is_parked("pause"))
    with world.contended("from 1 to 3 nodes"):
        release.upgrade({"core": {"replicas": 3}}, "--force-conflicts")
        world.eventually("a cluster of one node grows to three", release.is_healthy)


def plaintext(world):
    """Without TLS, the keeper has no certificate that would give it the right to change the cluster."""
    release = world.install({"tls": {"enabled": False}, "ownNamespace": False, "tokens": {"enabled": False}, "policies": [POLICY]})
    check_policies(world, "after the installation", POLICY)
    grow_and_shrink(world)
    check_policies(world, "after two upgrades", POLICY)
    changed = POLICY | {"max_claims": 7}
    release.upgrade({"policies": [changed]})
    check_policies(world, "after a change", changed)


def check_policies(world, when, policy):
    done = world.release.sidelock("policies", "list", "--json")
    stored = json.loads(done.stdout)["items"]
    world.ok(f"{when}, the cluster has the policy of the values", len(stored) == 1 and policy.items() <= stored[0].items(), done.stdout)
