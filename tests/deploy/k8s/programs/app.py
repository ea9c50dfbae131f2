"""Takes locks with the Python client and its defaults, and notes when it holds or loses them. Releases them after SIGTERM.

    app.py TASK:LOCK...

Each task has a thread. `hold` keeps its lock, and `contend` takes it again and again for a moment. `hold-durable` and
`contend-durable` do that with durable claims. `{pod}` in a name stands for the pod.
"""

import contextlib
import signal
import sys
import threading
import time

import sidelock
from notes import POD, note

WAIT_SECONDS, RENEWAL_SECONDS, STEP_SECONDS = 5, 2, 0.25
client, stopping = sidelock.Client(), threading.Event()


def confirm(held, start, fields):
    """The lock was safe from `start` until before the check."""
    now = time.monotonic()
    held.check()
    note("held", time=now, start=start, token=held.token, claim=held.claim_id, **fields)


def contend(held, start, fields):
    time.sleep(STEP_SECONDS / 5)
    confirm(held, start, fields)


def hold(held, start, fields):
    renewed = start
    while not stopping.wait(STEP_SECONDS):
        confirm(held, start, fields)
        if fields["task"].endswith("durable") and time.monotonic() > renewed + RENEWAL_SECONDS:
            try:
                held.renew()
                renewed = time.monotonic()
            except sidelock.LockLost:
                raise
            except sidelock.LockError as error:
                note("error", reason=error.code, **fields)


def take_once(task, lock):
    fields = {"task": task, "lock": lock}
    held = client.lock(lock, wait=WAIT_SECONDS, durable=task.endswith("durable") or None).acquire()
    try:
        (hold if task.startswith("hold") else contend)(held, time.monotonic(), fields)
        held.release()
    except sidelock.LockLost as lost:
        note("lost", reason=lost.reason, **fields)
        with contextlib.suppress(sidelock.LockError):
            held.release()


def repeat(task, lock):
    while not stopping.is_set():
        try:
            take_once(task, lock)
        except sidelock.LockError as error:
            note("error", reason=error.code, task=task, lock=lock)
        stopping.wait(STEP_SECONDS)


def main():
    signal.signal(signal.SIGTERM, lambda *_: stopping.set())
    threads = [threading.Thread(target=repeat, args=it.format(pod=POD).split(":")) for it in sys.argv[1:]]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()


if __name__ == "__main__":
    main()
