"""Runs programs, and waits for events. scripts/deploy/k8s has put the cluster's kubectl and Helm on the PATH."""

import functools
import json
import subprocess

import pykit
from pykit import Failed

COMMAND_SECONDS = 420
WAIT_SECONDS = 180

wait_for = functools.partial(pykit.wait_for, seconds=WAIT_SECONDS, pause=1.0)


def attempt(*command, stdin="", **options):
    """Returns the completed process, whatever its exit code."""
    return subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=COMMAND_SECONDS, **options)


def run(*command, **options):
    """Returns the output. Raises Failed unless the exit code is 0."""
    done = attempt(*command, **options)
    if done.returncode != 0:
        raise Failed(f"{' '.join(map(str, command))}: {done.stdout[-2000:]}{done.stderr[-2000:]}")
    return done.stdout


def as_list(objects):
    return json.dumps({"apiVersion": "v1", "kind": "List", "items": list(objects)})


def merged(base, more):
    """Returns a copy of `base` with the values of `more`. Merges dicts, and replaces lists and other values."""
    return base | {key: merged(base.get(key) or {}, value) if isinstance(value, dict) else value for key, value in more.items()}
