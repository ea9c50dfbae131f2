"""Slow syncs for the nodes of a cluster, through the program that the tests of gray failures use."""

import struct
from pathlib import Path

from .cluster import Cluster
from .processes import run

SOURCE = Path(__file__).resolve().parents[1] / "testkit/faults/slow_disk.c"
# `struct delay` of that program. Its control file has one for syncs, then one for writes.
DELAY = struct.Struct("QQQ")


class SlowDisks:
    """Create this before the nodes start. Their disks are fast until `delay_syncs`. Needs a C compiler."""

    def __init__(self, cluster: Cluster) -> None:
        program = cluster.directory / "slow_disk"
        run("cc", str(SOURCE), "-o", str(program))
        self._controls = [cluster.directory / f"disk-{number}" for number in cluster.nodes]
        for node, control in zip(cluster.nodes.values(), self._controls, strict=True):
            control.write_bytes(bytes(2 * DELAY.size))
            node.launcher = [str(program), str(control), "syncs"]

    def delay_syncs(self, ms: int) -> None:
        for control in self._controls:
            with control.open("r+b") as file:  # in place, because the program has mapped the file
                file.write(struct.pack("QQ", ms, ms))

    def delayed_syncs(self) -> list[int]:
        """The count of each node, since its first start."""
        return [DELAY.unpack_from(control.read_bytes())[2] for control in self._controls]
