"""The manual's command opens the web page, on a machine that has no certificate."""

import json
import subprocess
import urllib.error
import urllib.request

from harness.commands import Failed, wait_for
from harness.machines import container_id
from harness.manual import MONITORING
from harness.release import CORE
from harness.world import World

COMMAND = "sidelock ui --kubernetes sidelock"
DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def first_line(url: str) -> tuple[int, str]:
    """With the status, which is 0 without a response."""
    try:
        with DIRECT.open(url, timeout=30) as response:
            return response.status, response.readline().decode().strip()
    except urllib.error.HTTPError as error:
        return error.code, ""
    except OSError:
        return 0, ""


def shows_leader(base: str) -> bool:
    status, body = first_line(f"{base}/v1/cluster")
    return status == 200 and (cluster := json.loads(body))["node"] == cluster.get("leader")


def runs_in_pod(world: World) -> bool:
    """Whether the first node's container has a second process."""
    pod = world.release.get("pod", f"{CORE}-0")
    table = world.machines.ctr(pod["spec"]["nodeName"], "tasks", "ps", container_id(pod, "core"))
    return sum(line[:1].isdigit() for line in table.splitlines()) > 1


def check(world: World) -> None:
    release, output = world.usual_release(), world.new_folder() / "url"
    world.ok("the manual has the command", COMMAND in MONITORING.read_text().splitlines())
    wait_for("the cluster is healthy", release.is_healthy)
    # The command enters the pod of node 1.
    release.make_leader(2)
    command = [world.binary, *COMMAND.split()[1:], "--no-browser"]
    with output.open("w") as file, subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=file) as process:
        try:
            wait_for("the URL", lambda: output.read_text().endswith("\n") or process.poll() is not None)
            if process.poll() is not None:
                raise Failed(f"{COMMAND} has ended with {process.returncode}")
            base = output.read_text().strip().removesuffix("/ui")
            world.ok("the page is served", first_line(f"{base}/ui") == (200, "<!doctype html>"))
            world.eventually("its events arrive", lambda: first_line(f"{base}/ui/live") == (200, "event: overview"))
            world.eventually("it shows the leader", lambda: shows_leader(base))
            world.ok("it needs the secret", first_line(f"{base.rpartition('/')[0]}/v1/cluster")[0] == 403)
            world.ok("a process in the pod serves it", runs_in_pod(world))
        finally:
            process.terminate()
    world.eventually("that process ends with the command", lambda: not runs_in_pod(world))
