"""A replica that runs the Python code of docs/guide/migrating.md. `../worker_process.py` describes the protocol.

    pod.py FILE_WITH_THE_CODE

KIND is a function of that code, and ADDRESS is `REDIS,SIDECAR`. SIDELOCK_URL has the sidecar's HTTP API.
"""

import contextlib
import functools
import inspect
import runpy
import sys

import pottery
import redis
import sidelock

TTL = 600  # seconds; also the limit of each wait, so that the test's own deadline comes first
held = contextlib.ExitStack()


@functools.cache
def page(addresses):
    old, new = (redis.Redis.from_url(f"redis://{it}", socket_timeout=TTL) for it in addresses.split(","))
    return runpy.run_path(sys.argv[1], {"redis": old, "sidecar": new, "TTL": TTL})


def run(version, addresses, action, name):
    if action == "unlock":
        held.close()
        return True
    lock, waits = page(addresses)[version], action == "lock"
    if "wait" in inspect.signature(lock).parameters:
        options = {"wait": TTL if waits else 0}
    else:
        options = {"auto_release_time": TTL, "context_manager_blocking": waits}
    try:
        held.enter_context(lock(name, **options))
    except (redis.exceptions.LockError, pottery.QuorumNotAchieved):
        return False
    except sidelock.LockError as error:
        if error.code != "lock-held":
            raise
        return False
    return True


for line in sys.stdin:
    try:
        print(str(run(*line.split())).lower(), flush=True)
    except Exception as error:
        print("error", repr(error), flush=True)
