"""What the process knows about one claim."""

import math
from typing import Protocol

from ._clock import monotonic
from ._connection import Json
from ._durations import RETRY
from ._errors import LockError, LockLost, end_reason
from ._latch import Latch

# The sidecar counts the safe time from its answer, and the client from its request, so the time between them is missing. If that
# is more than this share of the safe time of a durable claim, the client asks again.
DURABLE_EARLY_MAX = 0.1


class Listener(Protocol):
    """A lock object that holds a claim."""

    def _notify(self, lost: LockLost) -> None: ...

    def _finish_report(self) -> None: ...


class Claim:
    """Several lock objects share a claim if they are reentrant. Times are those of `time.monotonic()`."""

    def __init__(self, claim_id: str, durable: bool) -> None:
        self.id, self.durable = claim_id, durable
        self.client_id: str | None = None  # of the last request for the claim; None while the request has yet to get its stream
        self.tokens: dict[str, int] = {}
        self.deadline = 0.0
        self.lease = 0.0  # seconds
        # The deadline must be extended at `due`. From `ripe` on, the claim joins the request for another one.
        self.ripe = self.due = math.inf
        self.lost: LockLost | None = None
        self.released = False
        self.released_by_id: LockLost | None = None  # a loss for the work, but the renewals go on while the work winds down
        self.async_release = False
        self.listeners: list[Listener] = []
        self.loss_announced = Latch()  # to all listeners

    def accept(self, asked: float, answer: Json) -> None:
        """Takes over the answer to a request that was sent at `asked`. Raises LockError unless the claim is granted."""
        if reason := end_reason(answer):
            raise LockLost(reason)
        if answer["state"] != "granted":
            raise LockError("jeopardy", "the sidecar cannot reach the cluster", True, {"status": 503})
        self.tokens = {lock["name"]: lock["token"] for lock in answer["locks"]}
        self.lease = answer.get("expires_in_ms", 0) / 1000
        self.deadline = asked + answer["safe_for_ms"] / 1000  # counted from before the request: early is safe

    def is_early(self, asked: float, now: float) -> bool:
        """Whether the answer to the request of `asked` took so long that a new request would give a much later deadline."""
        return now - asked > (self.deadline - asked) * (DURABLE_EARLY_MAX if self.durable else 1 / 3)

    def extend(self, asked: float, safe_for_ms: int) -> None:
        if safe_for_ms and not self.lost:
            self.deadline = max(self.deadline, asked + safe_for_ms / 1000)

    def release_by_id(self) -> None:
        """Asks the work of a claim that is not durable to stop."""
        stop = self.released_by_id = self.released_by_id or LockLost("released")
        for listener in self.listeners.copy():
            listener._notify(stop)

    def pause(self, now: float) -> float:
        """The time until the next renewal."""
        return max((self.deadline - now) / 3, RETRY)

    def schedule(self) -> None:
        now = monotonic()
        pause = self.pause(now)
        self.ripe, self.due = now + pause / 2, now + pause
