"""The sidecar ends with its pod, or before its app. Neither may free a lock early, or keep it for long."""

import time

from harness.apps import program
from harness.commands import wait_for
from harness.images import IPTABLES_IMAGE
from harness.namespace import container_status

ADMIN_PORT = 5628
# After a kill, the session's TTL of 10 s frees the locks. The rest is a margin, but less than the pod's grace period.
FREED_SECONDS_MAX = 20
SESSION_SECONDS = 10
# Can keep the probes from reaching the sidecar.
FILTER = {
    "name": "filter", "image": IPTABLES_IMAGE, "command": ["sh", "-c", "trap exit TERM; sleep infinity & wait"],
    "securityContext": {"capabilities": {"add": ["NET_ADMIN"]}},
}


def minimum_hold(world):
    """The recipe "A cron job, once" in two Jobs."""
    world.usual_release()
    apps = world.apps
    command = ["sidelock", "run", "-n", "-E", "0", "--min-hold", "30m", "cron/report", "--", *program("notes", "ran")]
    apps.start_job("first", command)
    apps.wait_job("first")
    (pod,) = apps.pods("app=first")
    world.ok("the first Job does the work", len(apps.notes.find("ran")) == 1)
    ended = container_status(pod, "sidelock")["state"].get("terminated", {})
    world.ok("its sidecar exits in order, long before the minimum hold ends", ended.get("exitCode") == 0, str(ended))
    # A sidecar that has gone keeps its locks until its session expires, and nothing shows the end of that time.
    time.sleep(SESSION_SECONDS + 2)
    apps.start_job("second", command)
    apps.wait_job("second")
    world.ok("the second Job completes without doing it again", len(apps.notes.find("ran")) == 1)


def failed_liveness_probe(world):
    """The kubelet stops the sidecar with SIGTERM and starts it again, while the app runs and renews."""
    world.usual_release()
    world.images.iptables()
    apps = world.apps
    with world.contended("failed liveness probe", may_lose=lambda note: note["pod"] == "probed" and note["task"] == "hold"):
        pod = apps.pod("probed", program("app", "hold:seat", "hold-durable:durable/probed", "contend:shared"))
        pod["spec"]["containers"].append(FILTER)
        apps.create(pod)
        first = apps.wait_note("held", pod="probed", lock="seat")
        apps.start("successor", "hold:seat")
        apps.wait_ready("probed")
        iptables = ("exec", "probed", "--container=filter", "--", "iptables")
        apps.kubectl(*iptables, "--insert", "OUTPUT", "--protocol", "tcp", "--dport", str(ADMIN_PORT), "--jump", "REJECT")
        world.eventually("the kubelet stops the sidecar", lambda: "failed liveness probe" in apps.kubectl("events", "--for=pod/probed"))
        apps.kubectl(*iptables, "--flush")
        stopped = time.monotonic()
        world.eventually("the sidecar restarts", lambda: container_status(apps.get("pod", "probed"), "sidelock")["restartCount"] == 1)
        restarted = time.monotonic()
        world.ok("a holder that renews keeps its lock at first", apps.notes.find("held", stopped + SESSION_SECONDS, claim=first["claim"]))
        apps.wait_note("held", restarted, pod="probed", task="contend")
        apps.wait_note("held", restarted, lock="seat")
        world.ok("the app has not restarted", container_status(apps.get("pod", "probed"), "app")["restartCount"] == 0)


def deleted_pod(world):
    """The app exits without releasing a lock whose lease has five minutes left."""
    world.usual_release()
    apps = world.apps
    with world.contended("deleted pod"):
        apps.create(apps.pod("careless", program("careless", "abandoned")))
        apps.wait_note("held", pod="careless")
        apps.start("heir", "hold:abandoned")
        apps.kubectl("delete", "pod", "careless", "--wait=false")
        exited = apps.wait_note("exit", pod="careless")["time"]
        seconds = apps.wait_note("held", pod="heir")["start"] - exited
        print(f"        the lock is free {seconds:.1f} s after the app's exit")
        world.ok("the lock is free about as soon as after a kill", seconds < FREED_SECONDS_MAX)
        wait_for("the pod is gone", lambda: not apps.has("pod", "careless"))
