"""Scales the cluster to five nodes and back to three. The keeper's pod changes the membership, with the real kubectl.

Helm would wait for the hook's Job, so the test runs the hook's pod itself, before it stops the nodes.
"""

from cluster import wait_for
from installed import hook_pod


def check(world):
    ok, nodes = world.report.ok, world.nodes
    nodes.scale(5)
    for ordinal in (3, 4):
        nodes.begin(ordinal)
    grown = wait_for("five voters", lambda: nodes.voters() == {1, 2, 3, 4, 5})
    if not ok("the keeper adds the new nodes after `kubectl scale`", grown, world.keeper.log("keeper")):
        return
    hook = hook_pod(world, "sidelock-hook-2")
    ok("the hook removes nodes 4 and 5 while they run", hook.ended("keeper") == 0 and nodes.voters() == {1, 2, 3}, hook.log("keeper"))
    nodes.scale(3)
    for ordinal in (4, 3):
        nodes.end(ordinal)
    gone = wait_for("the deletion of two volumes", lambda: nodes.claims() == {0, 1, 2})
    ok("the keeper deletes the volumes of the removed nodes only", gone, f"{nodes.claims()}; {world.keeper.log('keeper')}")
    # Its checks, every second, would slow down the later parts.
    world.keeper.kill()
