"""Appends a record to a file that outlives the pod, and that the test reads.

    notes.py WHAT
"""

import json
import os
import sys
import time

POD = os.environ["HOSTNAME"]
FILE = os.open(f"/notes/{POD}", os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644)


def note(what, **fields):
    record = {"what": what, "time": time.monotonic(), "pod": POD, "machine": os.environ["MACHINE"], **fields}
    os.write(FILE, json.dumps(record).encode() + b"\n")


if __name__ == "__main__":
    note(sys.argv[1])
