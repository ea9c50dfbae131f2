"""Runs the chart's keeper on a real cluster, which grows and shrinks by Helm upgrades and by `kubectl scale`.

Nodes are real processes with the rendered files, certificates and rules. Only kubectl is a fake. It records which permissions
each call needs, and the keeper's role must grant exactly these. The long scenario runs with TLS, a short one in plaintext.
"""

import contextlib
import json
import os
import signal
import subprocess

from cluster import NAME, StatefulSet, wait_for
from helm import CHART, find

HERE = os.path.dirname(os.path.abspath(__file__))
SCRIPT = os.path.join(CHART, "files", "keeper.sh")
HOOK_SECONDS = 90
POLICIES = {"policies": [{"prefix": "jobs/", "max_claims": 1000, "max_hold_ms": 2592000000}]}
PLAINTEXT = {"tls": {"enabled": False}, "tokens": {"enabled": False}}
LOG_LINES = 40


class CheckFailed(Exception):
    """A check failed. Later checks of the scenario would fail too, each after a long timeout."""


class Keeper:
    """The keeper's script, with the variables from the rendered Deployment."""

    def __init__(self, objects, sidelock, home):
        self.log = f"{home}/keeper.log"
        container = find(objects, "Deployment", "sidelock-keeper")["spec"]["template"]["spec"]["containers"][0]
        given = {it["name"]: it["value"] for it in container["env"] if it["name"] != "HOME"}
        bin_folder = f"{home}/bin"
        os.makedirs(bin_folder)
        os.symlink(os.path.join(HERE, "kubectl"), f"{bin_folder}/kubectl")
        path = os.pathsep.join([bin_folder, os.environ["PATH"]])
        self.environment = os.environ | given | {"PATH": path, "STANDIN": home, "SIDELOCK": sidelock, "PERIOD": "1"}
        # That needs the controller of StatefulSets: see tests/deploy/k8s/rollout.py.
        self.environment["GUARD_ROLLOUTS"] = "false"
        self.process = None

    def start(self):
        with open(self.log, "ab") as log:
            self.process = subprocess.Popen(
                ["sh", SCRIPT, "reconcile"], env=self.environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )

    def stop(self):
        if self.process:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()
            self.process = None

    def once(self, *arguments, seconds=HOOK_SECONDS):
        """Returns (exit code, output). The exit code is None if the script was killed after `seconds`."""
        process = subprocess.Popen(
            ["sh", SCRIPT, *arguments], env=self.environment, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
            text=True, start_new_session=True,
        )
        try:
            output, _ = process.communicate(timeout=seconds)
            return process.returncode, output
        except subprocess.TimeoutExpired:
            os.killpg(process.pid, signal.SIGKILL)
            output, _ = process.communicate()
            return None, output


def allowed(rules, call):
    """Returns whether a role grants the permission that a call needs."""
    verb, resource, name = call
    for rule in rules:
        named = "resourceNames" not in rule or name in rule["resourceNames"]
        if verb in rule["verbs"] and resource in rule["resources"] and named:
            return True
    return False


def check(world):
    if not world.sidelock:
        world.report.ignore("the keeper on a real cluster", "needs --sidelock")
        return
    run_scenario(world, "TLS", {}, full_scenario)
    run_scenario(world, "plaintext", PLAINTEXT, short_scenario)


def run_scenario(world, name, values, scenario):
    """Starts a StatefulSet and a keeper, and runs a scenario with them. Prints the logs if a check fails."""
    home = os.path.join(world.work, f"cluster-{name}")
    os.makedirs(home)
    objects = {replicas: world.helm.objects("default", values | POLICIES | {"core": {"replicas": replicas}}) for replicas in (1, 3, 5)}
    pods, keeper, failed = StatefulSet(world.sidelock, home, objects[3]), Keeper(objects[3], world.sidelock, home), world.report.failed

    def ok(what, holds, detail=""):
        if not world.report.ok(f"{name}: {what}", holds, detail):
            raise CheckFailed

    try:
        scenario(ok, pods, keeper, objects)
        check_permissions(ok, home, find(objects[3], "Role", "sidelock-keeper")["rules"], scenario is full_scenario)
    except CheckFailed:
        print("        skipped the rest of this scenario", flush=True)
    finally:
        keeper.stop()
        pods.stop_all()
        if world.report.failed > failed:
            for log in (keeper.log, f"{home}/nodes.log"):
                with contextlib.suppress(FileNotFoundError), open(log) as file:
                    print(f"        the end of {os.path.basename(log)}:", "".join(file.readlines()[-LOG_LINES:]), sep="\n")


def full_scenario(ok, pods, keeper, objects):
    code, output = keeper.once("shrink", "3")
    ok("before an installation there is nothing to remove", code == 0 and "no nodes" in output, output)
    code, output = keeper.once("tokens")
    with open(os.path.join(pods.home, "sidelock-tokens.json")) as file:
        fetched = json.load(file)
    ok("the keeper fetches the token keys", code == 0 and fetched == {"issuer": "https://issuer.example", "jwks.json": '{"keys":[{"kid":"1"}]}'}, f"{output} {fetched}")

    pods.scale(3)
    ok("three new nodes form a cluster", pods.voters(1, 2, 3))
    set_policies(ok, pods, keeper, objects[3])
    keeper.start()

    # As after `kubectl scale`: the config map still has three nodes.
    pods.scale(5)
    ok("two more nodes join and become voters", pods.voters(1, 2, 3, 4, 5))
    pods.scale(3)
    ok("two stopped nodes are removed", pods.voters(1, 2, 3))
    ok("the volumes of the removed nodes are deleted", wait_for("no volumes of nodes 4 and 5", lambda: not pods.has_volume(3) and not pods.has_volume(4)))
    ok("the volumes of the other nodes are kept", all(pods.has_volume(ordinal) for ordinal in range(3)))

    # As after `helm upgrade`: the config map changes before the StatefulSet.
    pods.configure(objects[5])
    pods.scale(5)
    ok("an upgrade adds two nodes, although all five list each other as peers", pods.voters(1, 2, 3, 4, 5))
    incarnations = {node: incarnation for node, (_, incarnation) in pods.members().items()}
    ok("the new disks of nodes 4 and 5 are new incarnations", incarnations == {1: 1, 2: 1, 3: 1, 4: 2, 5: 2}, str(incarnations))

    # A restarted pod.
    pods.stop(1)
    pods.start(1)
    pods.write_state()
    ok("a restarted node keeps its incarnation", wait_for("node 2", lambda: pods.members().get(2) == ("voter", 1)))

    code, output = keeper.once("shrink", "5")
    ok("an upgrade without a change of size removes no node", code == 0 and "nothing to remove" in output and pods.voters(1, 2, 3, 4, 5), output)
    code, output = keeper.once("shrink", "1")
    ok("before an upgrade with fewer replicas, nodes are removed while they run", code == 0 and pods.voters(1), output)
    pods.configure(objects[1])
    pods.scale(1)
    ok("after the other nodes have stopped, one continues alone", pods.voters(1))
    ok("the volumes of four nodes are deleted", wait_for("one volume", lambda: not any(pods.has_volume(ordinal) for ordinal in range(1, 5))))

    pods.scale(0)
    pods.scale(1)
    ok("after scaling to 0 and back, the cluster is the same", pods.voters(1) and pods.has_volume(0))
    pods.configure(objects[3])
    pods.scale(3)
    ok("a cluster of one node grows to three", pods.voters(1, 2, 3))

    # With two of three nodes stopped, no node can be removed.
    keeper.stop()
    pods.stop(1)
    pods.stop(2)
    pods.write_state()
    code, output = keeper.once("shrink", "1", seconds=15)
    ok("without a quorum, the hook fails", code != 0, output)
    ok("without a quorum, no volume is deleted", all(pods.has_volume(ordinal) for ordinal in range(3)))


def set_policies(ok, pods, keeper, objects):
    """Runs the script of the job after an installation. `objects` were rendered with POLICIES."""
    path = os.path.join(pods.home, "policies.yaml")
    with open(path, "w") as file:
        file.write(find(objects, "ConfigMap", "sidelock-policies")["data"]["policies.yaml"])
    code, output = keeper.once("policies", path)
    ok("the policies are applied", code == 0 and '+ "jobs/"' in output, output)
    code, output = keeper.once("policies", path)
    ok("applying them again changes nothing", code == 0 and "jobs/" not in output, output)


def short_scenario(ok, pods, keeper, objects):
    pods.scale(3)
    ok("three new nodes form a cluster", pods.voters(1, 2, 3))
    set_policies(ok, pods, keeper, objects[3])
    keeper.start()
    pods.configure(objects[5])
    pods.scale(5)
    ok("two more nodes are added", pods.voters(1, 2, 3, 4, 5))
    code, output = keeper.once("shrink", "3")
    ok("two nodes are removed while they run", code == 0 and pods.voters(1, 2, 3), output)


def check_permissions(ok, home, rules, complete):
    with open(f"{home}/calls.jsonl") as file:
        calls = {tuple(json.loads(line)) for line in file}
    forbidden = sorted(call for call in calls if not allowed(rules, call))
    ok("the keeper's role allows everything that the keeper does", not forbidden, str(forbidden))
    ok("the keeper runs commands only in the nodes' pods", {call[2].rsplit("-", 1)[0] for call in calls if call[1] == "pods/exec"} == {NAME})
    if not complete:
        return
    # Permissions that only the real kubectl uses: `exec` over WebSocket is a GET, and `apply` may send an update.
    beyond = [(["pods/exec"], "get"), (["configmaps"], "get"), (["configmaps"], "update")]
    beyond += [(["statefulsets"], "patch"), (["pods"], "delete")]  # for rollouts
    unused = [
        (rule["resources"], verb) for rule in rules for verb in rule["verbs"]
        if (rule["resources"], verb) not in beyond and not any(call[0] == verb and call[1] in rule["resources"] for call in calls)
    ]
    ok("the keeper's role allows nothing else", not unused, str(unused))
