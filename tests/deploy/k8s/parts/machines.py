"""A machine is drained, or cut off from the network."""

import time

from harness.apps import CONTENDER_TASKS
from harness.commands import run, wait_for
from harness.machines import MACHINES

SECTION = "Drain a machine"


def placement(release):
    """The ordinals of the nodes on each machine."""
    machines = [it["spec"]["nodeName"] for it in release.nodes()]
    return {machine: [ordinal for ordinal, it in enumerate(machines) if it == machine] for machine in MACHINES}


def drain(world):
    release = world.usual_release()
    with world.contended("drain"):
        # The machine with a majority of the nodes, so that the disruption budget has to hold the drain back.
        machine = next(it for it, ordinals in placement(release).items() if len(ordinals) >= 2)
        world.manual.run(SECTION, "kubectl drain", MACHINE=machine)
        left = run("kubectl", "get", "pods", "--all-namespaces", f"--field-selector=spec.nodeName={machine}", "--output=name")
        world.ok("the machine is empty", not left, left)
        world.eventually("the cluster is healthy on the other machine", release.is_healthy)
        world.manual.run(SECTION, "uncordon", MACHINE=machine)


def partition(world):
    """The leader and some apps are cut off. These apps lose their locks, and know it before others get them."""
    release, apps = world.usual_release(), world.apps
    if not all(placement(release).values()):
        release.delete_nodes(2)
        wait_for("a node has moved to the empty machine", release.is_healthy)
    minority, majority = sorted(MACHINES, key=lambda it: len(placement(release)[it]))
    (alone,), (witness, _) = placement(release)[minority], placement(release)[majority]
    with world.contended("partition", may_lose=lambda note: note["machine"] == minority):
        seats = ("hold:session-seat", "hold-durable:durable-seat")
        apps.start("inside", *seats, *CONTENDER_TASKS, nodeName=minority)
        for lock in ("session-seat", "durable-seat"):
            apps.wait_note("held", pod="inside", lock=lock)
        apps.start("outside", *seats, *CONTENDER_TASKS, nodeName=majority)
        release.make_leader(alone + 1)
        with world.machines.cut_off(minority):
            began = time.monotonic()
            for lock in ("session-seat", "durable-seat"):
                apps.wait_note("held", began, pod="outside", lock=lock)
                world.ok(f"the app that is cut off reports the loss of {lock}", apps.wait_note("lost", began, pod="inside", lock=lock))
            world.ok("the majority has a new leader", release.status(witness)["leader"] != alone + 1)
            apps.wait_note("held", time.monotonic(), pod="outside", task="contend")
            late = [it for it in apps.notes.find("held", began, machine=minority) if it["start"] > began + 1 and "durable" in it["task"]]
            world.ok("the leader that is cut off grants nothing", not late, str(late[:3]))
        apps.wait_note("held", time.monotonic(), pod="inside", task="contend")
        world.eventually("after the partition, the cluster is healthy", release.is_healthy)
