"""One cell of the table: what a promise can do with one kind of claim in one deployment."""

import contextlib
import dataclasses
import uuid
from collections.abc import Callable

from deployment import eventually
from kinds import KINDS, HttpClaim, equal
from pykit import lock_path
from pykit.production import NAME_PREFIX


@dataclasses.dataclass
class Promise:
    name: str
    check: Callable


def promise(name):
    return lambda check: Promise(name, check)


def becomes(observe, expected):
    eventually(observe, lambda seen: seen == expected)


class Cell(contextlib.ExitStack):
    def __init__(self, deployment, kind):
        super().__init__()
        self.deployment, self.kind = deployment, kind
        self.a, self.b = deployment.a, deployment.b
        self.prefix = f"app/{{eu}}/{uuid.uuid4().hex[:8]}/"
        self.lock, self.other_lock = f"{self.prefix}x", f"{self.prefix}y"
        self.prefix_at_node, self.lock_at_node = NAME_PREFIX + self.prefix, NAME_PREFIX + self.lock
        self.differences = []

    def differs(self, difference):
        """Whether the difference applies to this cell. The caller then asserts the different behaviour."""
        applies = self.kind in difference.kinds
        if applies and difference not in self.differences:
            self.differences.append(difference)
        return applies

    def claim(self, sidecar=None, lock=None, **fields):
        return KINDS[self.kind](sidecar or self.a, lock or self.lock, **fields)

    def take(self, sidecar=None, lock=None, **fields):
        return self.claim(sidecar, lock, **fields).take()

    def waiter(self, sidecar=None, lock=None, **fields):
        """A claim that is willing to wait. Behind a Redis lock, it is a session claim."""
        kind = HttpClaim if self.kind == "Redis" else KINDS[self.kind]
        return kind(sidecar or self.a, lock or self.lock, **{"wait_ms": 60_000, **fields})

    def queue(self, sidecar=None, lock=None, **fields):
        waiter = self.waiter(sidecar, lock, queue=True, **fields)
        equal(waiter.request(), "queued")
        return waiter

    def pass_on(self, holder, waiter):
        equal(holder.release(), "released")
        becomes(waiter.state, ("granted", None))

    def owners(self, role, sidecar=None):
        """The owners of the lock's `holders` or `queue`. By default, the read leaves a delegation in place."""
        view = (sidecar or self.a).read(f"{lock_path(self.lock)}?consistency=linearizable")
        return [claim["owner"] for claim in view[role]]

    def listed_claims(self):
        return [it for it in self.a.read("/v1/claims?limit=1000")["items"] if it["locks"][0]["name"] == self.lock]

    def record(self, claim, event):
        """The one record of this event in the history."""
        path = f"{lock_path(claim.lock)}/history"
        found = eventually(lambda: [
            it for it in self.b.read(path)["items"] if (it.get("owner"), it["event"]) == (claim.owner, event)
        ])
        equal(len(found), 1)
        return found[0]
