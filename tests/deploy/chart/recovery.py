"""Runs the chart's backups and drills on a real node, with Helm's certificates."""

import os
import ssl
import subprocess
import urllib.request

from cluster import StatefulSet
from helm import find, pod_templates

RUN_SECONDS = 120
TIMES = ("sidelock_backup_last_success_seconds", "sidelock_drill_last_success_seconds")


def run(nodes, objects, component, volume):
    """Runs the command of a job. Only addresses and paths are replaced. Returns (exit code, output)."""
    spec = next(spec for name, spec, _ in pod_templates(objects) if name == f"CronJob/sidelock-{component}")
    container = spec["containers"][0]
    arguments = [it.replace("=/backups", f"={volume}") for it in container["args"]]
    variables = nodes.environment(0)
    assert set(variables) == {it["name"] for it in container["env"]}, container["env"]
    done = subprocess.run(
        [nodes.sidelock, *arguments], env=os.environ | variables, stdin=subprocess.DEVNULL,
        capture_output=True, text=True, timeout=RUN_SECONDS,
    )
    return done.returncode, done.stdout + done.stderr


def times(nodes):
    """The metrics from which the alerts compute whether a backup or a drill is overdue."""
    trust = ssl.create_default_context(cafile=f"{nodes.home}/ca.crt")
    with urllib.request.urlopen(f"https://{nodes.http[0]}/metrics", context=trust, timeout=10) as answer:
        lines = [line.split() for line in answer.read().decode().splitlines() if line.startswith(TIMES)]
    return {name: float(value) for name, value in lines}


def check(world):
    if not world.sidelock:
        world.report.ignore("backups and drills of a real node", "needs --sidelock")
        return
    ok = world.report.ok
    values = {"core": {"replicas": 1}, "tokens": {"enabled": False}, "backup": {"enabled": True, "keep": 1}, "drill": {"enabled": True}}
    objects = world.helm.objects("default", values)
    home = os.path.join(world.work, "recovery")
    volume = os.path.join(home, "backups")
    os.makedirs(volume)
    nodes = StatefulSet(world.sidelock, home, objects)
    try:
        nodes.scale(1)
        if not ok("the node forms a cluster", nodes.voters(1)):
            return
        ok("at first, there was no backup and no drill", times(nodes) == dict.fromkeys(TIMES, 0.0), str(times(nodes)))
        for number in ("first", "second"):
            code, output = run(nodes, objects, "backup", volume)
            ok(f"the {number} backup succeeds", code == 0 and "complete" in output, output)
        left = os.listdir(volume)
        ok("one backup is left", len(left) == 1 and left[0].endswith("Z.backup"), str(left))
        code, output = run(nodes, objects, "drill", volume)
        ok("the drill succeeds", code == 0, output)
        ok("the node reports the times of both", all(times(nodes).values()), str(times(nodes)))
        code, output = run(nodes, objects, "backup", f"{volume}/missing")
        ok("a backup without a volume fails", code == 1 and "missing" in output, f"{code}: {output}")
    finally:
        nodes.stop_all()
