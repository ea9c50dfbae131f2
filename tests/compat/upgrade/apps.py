"""Apps that use locks through two sidecars all the time. They record every claim that fails, every lease that is lost and
every token that does not rise.

An app only repeats a request, with the same claim id, if the connection breaks: its sidecar may just restart."""

import collections
import http.client
import json
import threading
import time
import uuid

from pykit import join_all, wait_for

LOCKS = 4  # shared by the workers of both sidecars
WORKERS = 4  # for each sidecar
LEASES = 10  # held from the first to the last moment, of each kind
WAIT_MS = 30_000
LEASE_MS = 60_000
CONNECT_MAX = 20.0  # seconds; how long an app tries to reach its sidecar
RENEW_EVERY = 2.0  # seconds
RELEASED = (202, 204)  # 202: the sidecar has just restarted, and sends the release later


class Apps:
    def __init__(self, sidecars):
        self.sidecars = sidecars
        self.failures = []
        self.counts = collections.Counter()
        self.newest = collections.defaultdict(int)  # the greatest token of each lock
        self.holders = collections.Counter()
        self.guard = threading.Lock()
        self.running = threading.Event()
        self.stopped = threading.Event()
        self.threads = []

    def start(self):
        self.running.set()
        for number in range(LEASES):
            for durable in (False, True):
                self._spawn(self._hold_lease, number, durable)
        for address in self.sidecars:
            for number in range(WORKERS):
                self._spawn(self._work, address, f"counter-{number % LOCKS}")
        for number in range(2):
            self._spawn(self._hand_over, f"pipeline-{number}")

    def pause(self):
        """Returns when no worker uses a lock any more. The long leases stay."""
        self.running.clear()
        wait_for("the workers to pause", lambda: sum(self.holders.values()) + self.counts["active"] == 0,
                 seconds=CONNECT_MAX + WAIT_MS / 1000)

    def resume(self):
        self.running.set()

    def stop(self):
        self.stopped.set()
        self.running.set()
        join_all(*self.threads)

    def claims(self):
        """How many claims were granted and released so far."""
        return self.counts["released"]

    def _spawn(self, function, *arguments):
        def run():
            try:
                function(*arguments)
            except Exception as error:  # any other end of an app is a failure too
                self._fail(f"{function.__name__}{arguments}: {error!r}")

        thread = threading.Thread(target=run, daemon=True)
        self.threads.append(thread)
        thread.start()

    def _fail(self, text):
        with self.guard:
            self.failures.append(f"{time.strftime('%H:%M:%S')} {text}")

    def _ask(self, address, method, path, body=None):
        """Status and JSON. Repeats the request while the sidecar cannot be reached."""
        until, problem = time.monotonic() + CONNECT_MAX, None
        while time.monotonic() < until:
            connection = http.client.HTTPConnection(address, timeout=2 * WAIT_MS / 1000)
            try:
                headers = {"content-type": "application/json"} if body else {}
                connection.request(method, path, json.dumps(body) if body else None, headers)
                answer = connection.getresponse()
                text = answer.read()
                return answer.status, json.loads(text) if text else {}
            except (OSError, http.client.HTTPException) as error:
                problem = error
            finally:
                connection.close()
            self.counts["repeated"] += 1
            time.sleep(0.05)
        raise TimeoutError(f"{address} does not answer: {problem!r}")

    def _claim(self, address, lock, **more):
        """Returns the claim's path and its token, or None after a failure."""
        path = f"/v1/claims/{uuid.uuid4()}"
        status, claim = self._ask(address, "PUT", path, {"lock": lock, "wait_ms": WAIT_MS, **more})
        if status not in (200, 201):
            self._fail(f"claim of {lock} at {address}: {status} {claim}")
            return None
        token = claim["token"]
        with self.guard:
            if token <= self.newest[lock]:
                self.failures.append(f"{lock}: token {token} follows {self.newest[lock]}")
            self.newest[lock] = token
            self.holders[lock] += 1
            if self.holders[lock] != 1:
                self.failures.append(f"{lock} has {self.holders[lock]} holders")
        return path, token

    def _release(self, address, lock, path):
        with self.guard:
            self.holders[lock] -= 1
        status, answer = self._ask(address, "DELETE", path)
        if status not in RELEASED:
            self._fail(f"release of {lock} at {address}: {status} {answer}")
        with self.guard:
            self.counts["released"] += 1

    def _turns(self):
        """One turn after the other, until the end. Counts the app as active during its turn."""
        while not self.stopped.is_set():
            with self.guard:
                active = self.running.is_set()
                self.counts["active"] += active
            if not active:
                self.running.wait()
                continue
            try:
                yield
            finally:
                with self.guard:
                    self.counts["active"] -= 1

    def _work(self, address, lock):
        """Takes, renews and releases a lock that others want, too."""
        for _ in self._turns():
            claimed = self._claim(address, lock, ttl_ms=LEASE_MS)
            if claimed:
                path, _token = claimed
                status, answer = self._ask(address, "POST", f"{path}/renew")
                if status != 200:
                    self._fail(f"renewal of {lock} at {address}: {status} {answer}")
                self._release(address, lock, path)
            time.sleep(0.01)

    def _hand_over(self, lock):
        """Takes a durable claim through one sidecar, and releases it through the other."""
        for turn, _ in enumerate(self._turns()):
            first, second = self.sidecars[turn % 2], self.sidecars[(turn + 1) % 2]
            claimed = self._claim(first, lock, ttl_ms=LEASE_MS, durable=True)
            if claimed:
                self._release(second, lock, claimed[0])
            time.sleep(0.05)

    def _hold_lease(self, number, durable):
        """Holds one lock all the time. Its token must never change."""
        lock = f"{'durable' if durable else 'plain'}-{number}"
        address = self.sidecars[number % 2]
        claimed = self._claim(address, lock, ttl_ms=LEASE_MS, durable=durable)
        with self.guard:
            self.holders[lock] = 0  # `pause` does not wait for this lock
        if claimed is None:
            return
        path, token = claimed
        while not self.stopped.wait(RENEW_EVERY):
            status, claim = self._ask(address, "POST", f"{path}/renew")
            if status != 200 or claim["token"] != token or claim["state"] != "granted":
                self._fail(f"the lease of {lock} with token {token} is lost: {status} {claim}")
                return
            self.counts["renewed"] += 1
        status, answer = self._ask(address, "DELETE", path)
        if status not in RELEASED:
            self._fail(f"release of {lock} at {address}: {status} {answer}")
