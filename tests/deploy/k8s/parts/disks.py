"""A node gets a new disk, and all disks get larger."""

from harness.release import CORE


def replace(world):
    release = world.usual_release()
    with world.contended("replaced disk"):
        volume, before = release.volume_names(1), release.incarnations()
        world.manual.run("Replace a disk", "cluster replace")
        world.eventually("the node is a voter again", release.is_healthy)
        after = release.incarnations()
        world.ok("it has a new volume and incarnation", release.volume_names(1) != volume and after == before | {2: before[2] + 1}, str(after))


def grow(world):
    """The test's volumes have no driver that would enlarge them, so it checks what their claims request."""
    release = world.usual_release()

    def requests():
        return [it["spec"]["resources"]["requests"]["storage"] for it in release.volumes().values()]

    with world.contended("larger disks"):
        nodes, volumes, statefulset = release.node_uids(), release.volume_names(0, 1, 2), release.get("statefulset", CORE)
        world.manual.run("Grow the disks", "core.persistence.size")
        world.eventually("all claims request the new size", lambda: requests() == ["16Gi"] * 3)
    world.ok("the nodes keep their pods and volumes", (release.node_uids(), release.volume_names(0, 1, 2)) == (nodes, volumes))
    world.ok("the StatefulSet is the same", release.get("statefulset", CORE)["metadata"]["uid"] == statefulset["metadata"]["uid"])
