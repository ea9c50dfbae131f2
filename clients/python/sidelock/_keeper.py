"""Keeps the claims of a process: extends their deadlines, binds them again after a restart, and reports losses."""

import contextlib
import math
import threading

from ._claim import Claim
from ._clock import monotonic
from ._connection import Json
from ._durations import RETRY
from ._errors import LockError, LockLost
from ._gevent import NativeAlarm
from ._idle import IdleWatch
from ._io import BLOCKING, run
from ._pool import Pool
from ._retired import RetiredStreams
from ._streams import Streams
from ._threads import Alarm

BATCH_MAX = 1000  # claim ids in one request


class Keeper:
    def __init__(self, pool: Pool) -> None:
        self._pool = pool
        self.idle = IdleWatch(self._close)
        self.streams = Streams(pool, self.idle, self._ended, self.rebind, self.retire)
        self._mutex = threading.RLock()  # reentrant, because a signal handler may release a lock
        self._bound: dict[str, Claim] = {}
        self._timed: set[Claim] = set()
        self.durable_in_test: set[Claim] = set()
        self._abandoned: list[str] = []
        self._round_at = 0.0  # when `_renew_due` last began
        self._retired = RetiredStreams(lambda claim: claim.id in self._bound)
        # Two threads, so that a sidecar that hangs cannot delay the report of a loss.
        self._renewals = Alarm("renewals", self._renew_due)
        self._deadlines = Alarm("deadlines", self._expire_due)
        # Under gevent, both are greenlets, which the app can starve. A socket of gevent belongs to one thread.
        self._late_renewals, self._late_pool = NativeAlarm(self._renew_late), pool.separate()

    def expect(self, claim: Claim) -> None:
        """Call this before the request: the event of a loss can overtake the grant."""
        if not claim.durable:
            self._bound[claim.id] = claim

    def bound(self, claim_id: str) -> Claim | None:
        return self._bound.get(claim_id)

    def keep(self, claim: Claim) -> None:
        """Watches the deadline, and extends it unless the claim is durable."""
        with self._mutex:
            if claim.lost or claim.released:
                return
            self._timed.add(claim)
        self._deadlines.set(claim.deadline)
        if not claim.durable:
            self._pool.reserve()
            claim.schedule()
            self._renewals.set(claim.due)
            self._late_renewals.wake()

    def forget(self, claim: Claim) -> None:
        with self._mutex:
            if not claim.durable:
                self._bound.pop(claim.id, None)
            self._timed.discard(claim)
        if claim.durable and not self._timed:
            self._deadlines.hurry()  # else its thread would sleep for up to a month

    def abandon(self, claim: Claim) -> None:
        """Lets a claim end with its lease. Until then, its work has time to stop."""
        if not claim.durable:
            self.idle.keep_for(claim.lease)
            self.cancel_wait(claim)

    def cancel_wait(self, claim: Claim) -> None:
        """Ends a request whose outcome is still to come on the stream, and unbinds a grant."""
        self._abandoned.append(claim.id)
        self._renewals.set(self._round_at + RETRY)  # steady cancellations share rounds

    def lose(self, claim: Claim, reason: str, trace_id: str | None = None) -> None:
        with self._mutex:
            if claim.lost or claim.released:
                return
            lost = claim.lost = LockLost(reason, trace_id)
            self.forget(claim)
        for listener in claim.listeners.copy():
            listener._notify(lost)
        claim.loss_announced.set()
        if reason == "deadline-passed":
            self.abandon(claim)
        self.idle.unpin(claim.id)

    def granted_in_test(self) -> list[Claim]:
        return [claim for claim in [*self._bound.copy().values(), *self.durable_in_test.copy()] if claim.tokens]

    def check(self, claim: Claim) -> None:
        """Notices a passed deadline without waiting for the threads."""
        self._renewals.catch_up()
        if claim.tokens and monotonic() >= claim.deadline:
            self.lose(claim, "deadline-passed")

    def rebind(self) -> None:
        """Makes all granted claims due, because their stream has broken."""
        for claim in self._bound.copy().values():
            if claim.due < math.inf:
                claim.ripe = claim.due = 0.0
        self._renewals.set(0)

    def retire(self, client_id: str) -> None:
        """Replaces a stream whose id a sidecar does not know. The address may lead to a new sidecar, while the old one has the stream."""
        with self._mutex:  # else a claim could be lost and forgotten in between
            if not (stream := self.streams.detach(client_id)):
                return
            self._retired.add(stream, self._bound.copy().values())
        self.rebind()

    def _close(self) -> None:
        self.streams.close()
        self._pool.close_idle()
        self._renewals.hurry()
        self._deadlines.hurry()

    def _ended(self, claim_id: str, reason: str) -> None:
        if claim := self._bound.get(claim_id):
            self.lose(claim, reason)

    def _expire_due(self) -> float:
        now = monotonic()
        for claim in self._timed.copy():
            if claim.deadline <= now:
                self.lose(claim, "deadline-passed")
        return min((claim.deadline for claim in self._timed.copy()), default=math.inf)

    def _renew_due(self) -> float:
        now = self._round_at = monotonic()
        ripe = [claim for claim in self._bound.copy().values() if claim.ripe <= now]
        for claim in ripe:
            claim.schedule()  # before the request, so that a `rebind` during it is not overwritten
        try:
            self._renew(ripe)
        except LockError:  # the deadlines stand
            for claim in ripe:
                claim.ripe = 0.0
            return monotonic() + RETRY
        return min((claim.due for claim in self._bound.copy().values()), default=math.inf)

    def _renew_late(self) -> float:
        """Extends the claims for which `_renew_due` is late, and leaves losses and broken streams to it."""
        now = monotonic()
        late = [claim.id for claim in self._bound.copy().values() if claim.due + RETRY <= now < claim.deadline]
        if client_id := self.streams.open_client_id():
            with contextlib.suppress(LockError):  # the deadlines stand
                for start in range(0, len(late), BATCH_MAX):
                    self._extend(self._late_pool, client_id, {"claims": late[start : start + BATCH_MAX]})
        now = monotonic()
        held = [claim for claim in self._bound.copy().values() if now < claim.deadline]
        if not held:
            self._late_pool.close_idle()
        return min((now + claim.pause(now) for claim in held), default=math.inf)

    def _renew(self, claims: list[Claim]) -> None:
        if not self.streams.client_query():
            self._abandoned.clear()  # nothing keeps them alive
        if not claims and not self._abandoned:
            return
        client_id = run(self.streams.current(BLOCKING)).client_id
        for start in range(0, len(claims), BATCH_MAX):
            self._send(client_id, "claims", [claim.id for claim in claims[start : start + BATCH_MAX] if claim.id in self._bound])
        # Not until the list is empty: steady cancellations would then keep the next renewals from being sent.
        for _ in range(0, len(self._abandoned), BATCH_MAX):
            batch = self._abandoned[:BATCH_MAX]
            self._send(client_id, "abandon", batch)
            del self._abandoned[: len(batch)]

    def _send(self, client_id: str, field: str, claim_ids: list[str]) -> None:
        try:
            answer = self._extend(self._pool, client_id, {field: claim_ids})
        except LockLost:  # 404
            self.retire(client_id)
            raise
        for claim_id, reason in answer.get("ended", {}).items():
            self._ended(claim_id, reason)

    def _extend(self, pool: Pool, client_id: str, body: Json) -> Json:
        asked = monotonic()
        answer = run(pool.request(BLOCKING, "POST", f"/v1/clients/{client_id}/renew", body, reserved=True))
        for claim_id, safe_for_ms in answer.get("safe_for_ms", {}).items():
            if claim := self._bound.get(claim_id):
                claim.extend(asked, safe_for_ms)
        return answer
