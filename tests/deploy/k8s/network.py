"""Creates a network for pods: one bridge, and a network namespace for each pod.

Runs in the test's own network namespace, so the network of this machine does not change.
"""

import itertools
import os
import subprocess
import time

GATEWAY, PREFIX = "10.7.0.1", 16
WITHIN = 10.0


def ip(*words, inside=()):
    # On Debian, `ip` may only be in root's PATH.
    subprocess.run([*inside, "ip", *words], env={"PATH": f"{os.environ['PATH']}:/usr/sbin:/sbin"}, stdin=subprocess.DEVNULL, check=True)


class Network:
    """Assigns addresses and creates the pods' network namespaces."""

    def __init__(self):
        self.numbers = itertools.count(1)
        ip("link", "set", "lo", "up")
        ip("link", "add", "pods", "type", "bridge")
        ip("address", "add", f"{GATEWAY}/{PREFIX}", "dev", "pods")
        ip("link", "set", "pods", "up")

    def reserve(self):
        """Returns an address that no other pod gets."""
        return f"10.7.1.{next(self.numbers)}"

    def join(self, address):
        """Creates a network namespace with this address. Returns the process that keeps it alive, like a pause container."""
        pause = subprocess.Popen(["unshare", "--net", "sleep", "infinity"], stdin=subprocess.DEVNULL)
        until, ours = time.monotonic() + WITHIN, os.readlink("/proc/self/ns/net")
        while os.readlink(f"/proc/{pause.pid}/ns/net") == ours:
            if time.monotonic() > until:
                raise TimeoutError("no network namespace for a pod")
            time.sleep(0.01)
        outside = f"pod{address.rsplit('.', 1)[1]}"
        ip("link", "add", outside, "master", "pods", "type", "veth", "peer", "name", "eth0", "netns", str(pause.pid))
        ip("link", "set", outside, "up")
        inside = ["nsenter", f"--net=/proc/{pause.pid}/ns/net"]
        ip("link", "set", "lo", "up", inside=inside)
        ip("address", "add", f"{address}/{PREFIX}", "dev", "eth0", inside=inside)
        ip("link", "set", "eth0", "up", inside=inside)
        return pause
