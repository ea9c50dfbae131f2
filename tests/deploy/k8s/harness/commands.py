"""Runs programs, and waits for events. scripts/k8s has put the cluster's kubectl and Helm on the PATH."""

import json
import subprocess
import time

COMMAND_SECONDS = 420
WAIT_SECONDS = 180


class Failed(Exception):
    """A step has failed, and the rest of its part depends on it."""


def attempt(*command, stdin="", **options):
    """Returns the completed process, whatever its exit code."""
    return subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=COMMAND_SECONDS, **options)


def run(*command, **options):
    """Returns the output. Raises Failed unless the exit code is 0."""
    done = attempt(*command, **options)
    if done.returncode != 0:
        raise Failed(f"{' '.join(map(str, command))}: {done.stdout[-2000:]}{done.stderr[-2000:]}")
    return done.stdout


def wait_for(what, condition, seconds=WAIT_SECONDS, pause=1.0):
    """Returns the first true result of `condition`."""
    until = time.monotonic() + seconds
    while not (result := condition()):
        if time.monotonic() > until:
            raise Failed(f"waited {seconds} s for: {what}")
        time.sleep(pause)
    return result


def as_list(objects):
    return json.dumps({"apiVersion": "v1", "kind": "List", "items": list(objects)})


def merged(base, more):
    """Returns a copy of `base` with the values of `more`. Merges dicts, and replaces lists and other values."""
    return base | {key: merged(base.get(key) or {}, value) if isinstance(value, dict) else value for key, value in more.items()}
