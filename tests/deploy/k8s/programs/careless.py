"""Holds a lock over plain HTTP with a long lease, and exits at SIGTERM without releasing it.

    careless.py LOCK

It notes the lock as held until the end of the safe time that the sidecar has promised.
"""

import signal
import sys
import threading
import time

from notes import POD, note
from sidecar import call

LEASE_MS = 300_000


def main(lock):
    stopping, start = threading.Event(), None
    signal.signal(signal.SIGTERM, lambda *_: stopping.set())
    while not stopping.wait(0.5):
        sent = time.monotonic()
        if start:
            status, claim = call("POST", f"/v1/claims/{POD}/renew")
        else:
            status, claim = call("PUT", f"/v1/claims/{POD}", {"lock": lock, "ttl_ms": LEASE_MS})
        if status < 300:
            start = start or time.monotonic()
            note("held", time=sent + claim["safe_for_ms"] / 1000, start=start, token=claim["token"], claim=POD, lock=lock)
    note("exit")


if __name__ == "__main__":
    main(sys.argv[1])
