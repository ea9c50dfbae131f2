"""Apps that put load on the cluster, so that every metric has data: contention, timeouts, deadlocks, lost leases."""

import http.client
import itertools
import json
import threading

from pykit import join_all

WAIT_MS = 2000
HOLD_SECONDS = 0.01


class App:
    """One sequential app with one connection to its sidecar."""

    def __init__(self, address, stopped):
        self.connection = http.client.HTTPConnection(address, timeout=30)
        self.stopped = stopped

    def _request(self, method, path, body=None):
        headers = {"content-type": "application/json"} if body else {}
        try:
            self.connection.request(method, path, json.dumps(body) if body else None, headers)
            response = self.connection.getresponse()
            text = response.read()
            return json.loads(text) if text else {}
        except (OSError, http.client.HTTPException):
            # The commands of the runbooks change the leader during the test. The next request connects again.
            self.connection.close()
            return {}

    def acquire(self, lock, wait_ms=WAIT_MS, **more):
        """Returns the claim id, or None if the lock was not granted."""
        claim = self._request("POST", "/v1/claims", {"lock": lock, "ttl_ms": 10_000, "wait_ms": wait_ms, **more})
        return claim["claim_id"] if claim.get("state") == "granted" else None

    def release(self, claim):
        if claim:
            self._request("DELETE", f"/v1/claims/{claim}")

    def hold(self):
        self.stopped.wait(HOLD_SECONDS)


def contend(app):
    """Competes with other apps, in both pods, for a few locks."""
    for number in itertools.count():
        claim = app.acquire(f"orders/{42 + number % 2}")
        app.hold()
        app.release(claim)
        yield


def reuse(app):
    """Uses a lock that only this pod wants, so the sidecar gets a delegation."""
    while True:
        claim = app.acquire("cache/1")
        app.hold()
        app.release(claim)
        yield


def try_without_waiting(app):
    """Asks for a lock that is held most of the time."""
    while True:
        app.release(app.acquire("orders/42", wait_ms=0))
        app.hold()
        yield


def use_another_limit(app):
    """Asks for a semaphore with another limit than its holder's."""
    while True:
        claim = app.acquire("pool", limit=2)
        app.release(app.acquire("pool", wait_ms=0, limit=3))
        app.release(claim)
        app.hold()
        yield


def let_expire(app):
    """Takes a lock and neither renews nor releases it."""
    while True:
        app.acquire("reports/1", ttl_ms=500)
        app.stopped.wait(1.0)
        yield


def deadlock(app, owner, first, second, barrier):
    """Two apps take the same locks in opposite orders. One of them is refused."""
    while True:
        held = app.acquire(first, owner=owner)
        barrier.wait()
        app.release(app.acquire(second, owner=owner))
        app.release(held)
        barrier.wait()
        yield


class Load:
    """Runs all these apps, each in a thread, while the `with` block lasts."""

    def __init__(self, sidecars):
        self.stopped = threading.Event()
        self.barrier = threading.Barrier(2)
        self.threads = []
        for sidecar in sidecars:
            for behaviour in [contend, contend, contend, try_without_waiting]:
                self._add(behaviour, sidecar)
        for behaviour in [reuse, reuse, use_another_limit, let_expire]:
            self._add(behaviour, sidecars[0])
        # The locks have different classes, so this is a lock-order inversion as well.
        self._add(deadlock, sidecars[0], "left", "stock/1", "carts/1", self.barrier)
        self._add(deadlock, sidecars[1], "right", "carts/1", "stock/1", self.barrier)

    def _add(self, behaviour, sidecar, *more):
        self.threads.append(threading.Thread(target=self._run, args=(behaviour, sidecar, more), daemon=True))

    def _run(self, behaviour, sidecar, more):
        try:
            for _ in behaviour(App(sidecar, self.stopped), *more):
                if self.stopped.is_set():
                    return
        except threading.BrokenBarrierError:
            pass  # the other app has stopped

    def __enter__(self):
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self.stopped.set()
        self.barrier.abort()
        join_all(*self.threads)
