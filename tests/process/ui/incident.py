"""A fleet of two clusters in which everything has happened that a timeline can show."""

import contextlib
import datetime
import os
import sys
import time
import uuid

from pykit import ROOT, lock_path

sys.path.append(f"{ROOT}/tests/process/contract")

from deployment import Deployment, eventually
from kinds import DurableClaim, HttpClaim, RedisLock, equal

TRACE_URL = "https://traces.example.com/trace/{trace_id}"
ORDER, STOCK, CART = "orders/42", "stock/{eu}", "carts/7"  # STOCK is in the second cluster
BILLING = {"service": "billing", "program": "invoices.py", "pid": 4242, "thread": "MainThread", "call_site": "invoices.py:88"}
CHECKOUT = {"service": "checkout", "program": "checkout", "pid": 17, "call_site": "pay.go:131"}
SHIPPING = {"service": "shipping", "program": "shipping.jar", "pid": 23, "thread": "pool-1", "call_site": "Labels.java:54"}
REFUSED_TRIES = 12
CART_GRANTS = 60


class Incident:
    """`pace` stretches the pauses, which only shape the picture."""

    def __init__(self, fleet, pace):
        self.fleet, self.pace = fleet, pace
        self.a, self.b = fleet.a, fleet.b

    def pause(self, seconds):
        time.sleep(seconds * self.pace)

    def claim(self, app, lock, kind=HttpClaim, **fields):
        claim_id = uuid.uuid4().hex
        return kind(self.a if app is BILLING else self.b, lock, claim_id, **{"app": app, "owner": claim_id, **fields})

    def queue(self, app, lock, kind=HttpClaim, **fields):
        waiter = self.claim(app, lock, kind, queue=True, wait_ms=60_000, **fields)
        equal(waiter.request(), "queued")
        return waiter

    def finish(self, claim, seconds):
        """Returns the claim as its app saw it at the grant."""
        view = eventually(claim.view, lambda it: it["state"] == "granted")
        self.pause(seconds)
        equal(claim.release(), "released")
        return view

    def play(self):
        self.finish(self.claim(BILLING, "warm-up/{eu}", wait_ms=60_000).take(), 0)  # a Redis client would not wait for the session
        began = datetime.datetime.now(datetime.UTC).isoformat()
        self.finish(self.claim(CHECKOUT, ORDER).take(), 0.6)
        self.claim(BILLING, ORDER, owner="month-end").take()
        self.pause(0.4)
        waiter = self.queue(CHECKOUT, ORDER)
        equal(self.claim(SHIPPING, ORDER, wait_ms=int(2000 * self.pace)).request(), "wait-timeout")
        second = self.queue(SHIPPING, ORDER, DurableClaim)
        self.poll_with_redis()
        equal(self.b.call("POST", f"{lock_path(ORDER)}/break", {"reason": "stuck"})[0], 202)
        self.long_wait = self.finish(waiter, 0.7)
        self.deadlock(second)
        self.grant_locally()
        self.fragment = f"#from={began}&to={datetime.datetime.now(datetime.UTC).isoformat()}"

    def poll_with_redis(self):
        holder = self.claim(SHIPPING, STOCK, DurableClaim).take()
        for _ in range(REFUSED_TRIES):
            self.pause(0.2)
            equal(RedisLock(self.a, STOCK, owner="restock").request(), "lock-held")
        self.finish(holder, 0.1)
        equal(RedisLock(self.a, STOCK, owner="restock", ttl_ms=1000).request(), "granted")

    def deadlock(self, holder):
        first = self.queue(BILLING, ORDER, owner="month-end")
        self.finish(holder, 0.7)
        eventually(first.state, lambda it: it[0] == "granted")
        self.pause(0.3)
        equal(self.claim(BILLING, ORDER, owner="month-end", wait_ms=60_000).request(), "deadlock")
        self.finish(first, 0.2)

    def grant_locally(self):
        for _ in range(CART_GRANTS):
            self.finish(self.claim(CHECKOUT, CART).take(), 0.02)


@contextlib.contextmanager
def played_incident(binary, directory, pace):
    with Deployment(os.path.abspath(binary), f"{directory}/fleet", ["--trace-url", TRACE_URL]) as fleet:
        fleet.start(is_fleet=True, has_policy=False)
        incident = Incident(fleet, pace)
        incident.play()
        yield incident
