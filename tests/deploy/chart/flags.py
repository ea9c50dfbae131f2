"""Checks that the binary knows every command, flag and environment variable that the chart uses."""

import re
import subprocess

from helm import PROFILES, pod_templates
from schemas import VARIANTS

FLAG = re.compile(r"^--[a-z][a-z-]*")
# Read by the logging and by OpenTelemetry, so no command lists it.
NO_FLAG = {"SIDELOCK_LOG"}
COMMANDS = {"core", "cluster", "injector", "sidecar", "run", "backup", "drill"}
COMMANDS |= {f"keeper {command}" for command in ("run", "prepare", "policies", "fleet", "restore")}


class Help:
    """The flags and variables that `--help` lists."""

    def __init__(self, sidelock):
        self.sidelock, self.kept = sidelock, {}

    def of(self, command):
        """Returns (flags, variables) of a command. Both are empty if the command does not exist."""
        if command not in self.kept:
            done = subprocess.run([self.sidelock, *command.split(), "--help"], capture_output=True, text=True, timeout=30)
            text = done.stdout if done.returncode == 0 else ""
            self.kept[command] = set(re.findall(r"--[a-z][a-z-]*", text)), set(re.findall(r"\[env:\s+(\w+)=", text))
        return self.kept[command]


def commands(container):
    """Yields (command, flags, variables) of a container and of what operators run in it, with the same variables."""
    variables = {it["name"] for it in container.get("env", []) if it["name"].startswith("SIDELOCK_")} - NO_FLAG
    arguments = container["args"]
    own = arguments[: arguments.index("--")] if "--" in arguments else arguments
    command = " ".join(arguments[:2]) if arguments[0] == "keeper" else arguments[0]
    yield command, {FLAG.match(it)[0] for it in own if FLAG.match(it)}, variables
    if arguments[0] == "core":
        yield "cluster", set(), variables


def check(world):
    if not world.sidelock:
        world.report.ignore("flags of the binary", "needs --sidelock")
        return
    asked = Help(world.sidelock)
    rendered = {profile: world.helm.objects(profile) for profile in PROFILES}
    rendered |= {variant: world.helm.objects("default", values) for variant, values in VARIANTS.items()}
    seen = set()
    for name, objects in rendered.items():
        wrong = []
        for pod, spec, _ in pod_templates(objects):
            for container in [*spec.get("initContainers", []), *spec["containers"]]:
                variables, known = set(), set()
                for command, flags, variables in commands(container):
                    seen.add(command)
                    has_flags, has_variables = asked.of(command)
                    known |= has_variables
                    wrong += [f"{pod}: sidelock {command} has no {flag}" for flag in sorted(flags - has_flags)]
                    wrong += [] if has_flags else [f"{pod}: there is no command {command}"]
                wrong += [f"{pod}: nobody reads {variable}" for variable in sorted(variables - known)]
        world.report.ok(f"{name}: all flags and variables exist", not wrong, "; ".join(wrong))
    world.report.ok("every command of the chart was checked", seen == COMMANDS, str(seen))
