"""Many waiting threads. `../waiters` describes the commands."""
# mypy: disable-error-code="import-not-found"

import collections
import contextlib
import json
import os
import statistics
import sys
import threading
import time
from collections.abc import Callable

import sidelock

WAIT = 600
client = sidelock.Client()


def start(count: int, work: Callable[[int], object]) -> list[threading.Thread]:
    threads = [threading.Thread(target=work, args=[it], daemon=True) for it in range(count)]
    for thread in threads:
        thread.start()
    return threads


def crowd(tasks: str, form: str) -> None:
    leader, outcomes = client.election("crowd/leader").campaign("me"), []

    def use_permit() -> None:
        with client.lock("crowd/permits", limit=20, wait=WAIT):
            pass

    def work(number: int) -> None:
        account = client.lock(f"crowd/account/{number}", wait=WAIT)
        try:
            if form == "guard":
                account.acquire()
                use_permit()
                account.release()
            else:
                with account if form == "block" else contextlib.nullcontext():
                    use_permit()
            outcomes.append("")
        except sidelock.LockError as error:
            outcomes.append(error.code)

    threads = start(int(tasks), work)
    print("started", flush=True)
    for thread in threads:
        thread.join()
    errors = collections.Counter(outcomes)
    print(json.dumps({"finished": errors.pop("", 0), "errors": errors, "leads": not leader.lost}))


def rest(waiters: str, seconds: str) -> None:
    def acquire_times(duration: float) -> list[float]:
        times, until = [], time.monotonic() + duration
        while (began := time.monotonic()) < until:
            with client.lock("rest/free", wait=5):
                times.append(time.monotonic() - began)
        return times

    start(int(waiters), lambda _: client.lock("rest/hot", wait=WAIT).acquire())
    print("started", flush=True)
    input()
    acquire_times(float(seconds) / 2)
    print(statistics.median(acquire_times(float(seconds))) * 1e6)


def holds(workers: str, seconds: str, hold_ms: str) -> None:
    counts, hold = [0] * int(workers), int(hold_ms) / 1000

    def work(number: int) -> None:
        while True:
            with client.lock("holds", wait=60):
                counts[number] += 1
                if hold:
                    time.sleep(hold)

    start(int(workers), work)
    time.sleep(float(seconds) / 2)
    before, began = sum(counts), time.monotonic()
    time.sleep(float(seconds))
    print((sum(counts) - before) / (time.monotonic() - began))


COMMANDS: dict[str, Callable[..., None]] = {"crowd": crowd, "rest": rest, "holds": holds}
COMMANDS[sys.argv[1]](*sys.argv[2:])
sys.stdout.flush()
os._exit(0)
