"""The requests from a claim to its grant."""

import math
import secrets
import sys
import threading

from ._address import dev_server_uses
from ._claim import Claim
from ._cleanup import CALLER_WAIT
from ._clock import monotonic
from ._connection import Json
from ._connection_limit import connections_max
from ._durations import ANSWER_MAX, RETRY
from ._errors import LockError, LockLost, NoAnswer, is_not_found
from ._io import IO, Interruptible
from ._latch import Latch
from ._link import Link, Withdrawal
from ._options import lock_names, with_option_names
from ._outage import FINAL_CODES, Outage, is_outage
from ._outcomes import Outcome

WAIT_MS_MAX = 3_600_000  # of one request; the client times a longer wait itself

# Seconds.
SLACK = 10.0  # after the end of the wait, until the sidecar counts as hanging
ACCEPT_MAX = 15.0  # for a response that does not wait for the lock
TIMEOUT_MAX = 2**31 // 1000  # of poll(2)


class Acquisition:
    """If `run` raises anything, the caller must call `withdraw`."""

    def __init__(self, link: Link, io: Interruptible, body: Json, headers: str, is_candidate: bool) -> None:
        self._link, self._io, self._body, self._headers = link, io, body, headers
        self._preferences = ["candidate"] if is_candidate else []
        self.claim = Claim(secrets.token_hex(16), bool(body.get("durable")))
        self._wait_ms: float = math.inf if body.get("wait_forever") else body.get("wait_ms", 0)
        self._wait_until = monotonic() + self._wait_ms / 1000
        self._may_exist = False
        self._may_wait_on_stream = False
        self._was_sent = False  # in the last attempt
        self._asked = 0.0  # when the last request was sent
        self._has_expired = False
        self._outage = Outage()

    def _update_wait(self) -> None:
        if self._wait_ms > 0:
            self._wait_ms = max((self._wait_until - monotonic()) * 1000, 1)

    async def run(self) -> None:
        if self._link.withdrawals and self._wait_ms == 0:
            await self._await_withdrawals()
        while True:
            existed, self._was_sent = self._may_exist, False
            try:
                return await self._attempt()
            except LockError as error:
                self._io.check()  # an interruption is not a response of the sidecar
                pause = await self._prepare_repeat(error, existed)
            await self._io.sleep(pause)
            if self.claim.lost:
                await self._replace_claim()
            self._update_wait()

    async def withdraw(self, io: IO, can_wait: bool) -> None:
        """Makes sure that nobody has the lock. A DELETE that overtakes the claim uses its id up."""
        if self._link.pool.inherited:
            return
        self.claim.released = True
        self._link.keeper.forget(self.claim)
        path = f"/v1/claims/{self.claim.id}?unused=true"
        withdrawal = Withdrawal(Latch(), threading.get_ident(), monotonic() + CALLER_WAIT)
        names = lock_names(self._body) if self._may_wait_on_stream else []
        try:
            if self._may_wait_on_stream:
                self._link.withdrawals.update(dict.fromkeys(names, withdrawal))
                self._link.keeper.cancel_wait(self.claim)
            if self._may_exist and can_wait:
                await self._link.cleanup.delete(io, path)
            elif self._may_exist:
                self._link.cleanup.delete_later(path)
        finally:
            self._link.keeper.idle.unpin(self.claim.id)
            for name in names:
                if self._link.withdrawals.get(name) is withdrawal:
                    self._link.withdrawals.pop(name, None)
            withdrawal.done.set()

    async def _await_withdrawals(self) -> None:
        """A try would otherwise find its lock taken by a task that the app has cancelled, but not awaited."""
        for withdrawal in [it for name in lock_names(self._body) if (it := self._link.withdrawals.get(name))]:
            would_hold_it_up = self._io.blocks and withdrawal.thread == threading.get_ident()
            if not would_hold_it_up and (left := withdrawal.overdue_at - monotonic()) > 0:
                await self._io.wait(withdrawal.done, left)

    async def _attempt(self) -> None:
        claim, keeper = self.claim, self._link.keeper
        keeper.idle.pin(claim.id)
        was_granted = bool(claim.tokens) and not claim.durable  # a full sidecar would refuse another PUT, but admits a renewal
        if not was_granted:
            await self._request_grant()
        # The safe time counts from the grant, and after a wait nobody knows when that was.
        if was_granted or claim.is_early(self._asked, monotonic()):
            await self._refresh_deadline()
        if claim.lost:
            raise claim.lost
        if claim.durable:
            keeper.idle.unpin(claim.id)
        else:
            keeper.keep(claim)
            if keeper.streams.open_client_id() != claim.client_id:
                keeper.rebind()

    async def _request_grant(self) -> None:
        claim = self.claim
        claim.client_id = None
        self._link.keeper.expect(claim)
        try:
            answer = await self._request_on_stream()
        except LockLost as error:
            if not (claim.durable and is_not_found(error)):
                raise
            answer = await self._put("", self._timeout())  # a load balancer has chosen a sidecar without our stream
        claim.accept(self._asked, answer)

    async def _request_on_stream(self) -> Json:
        """The response to the claim, from the request itself or from the stream."""
        outcome = None
        try:
            async with self._link.pool.limit.take("claim", self._io, self._timeout()) as left:
                stream = await self._link.keeper.streams.current(self._io)
                self.claim.client_id, query = stream.client_id, f"?client={stream.client_id}"
                # The stream's reader does not run while the interpreter shuts down.
                if stream.sends_outcomes and not self._body.get("queue") and not sys.is_finalizing():
                    outcome = Outcome(stream.outcomes)
                    self._may_wait_on_stream = True
                    preferences = f"stream-outcome={outcome.request_id}", f"claim-connections={connections_max('claim')}"
                    answer = await self._put(query, min(left, ACCEPT_MAX), *preferences)
            if not outcome:
                return await self._put(query, self._timeout())
            if not answer:
                left = self._asked + self._timeout() - monotonic()
                answer = await outcome.response(self._io, left, is_overdue_then=self._wait_ms <= WAIT_MS_MAX)
            self._may_wait_on_stream = False
            return answer
        except LockError as error:
            self._may_wait_on_stream &= not error.trace_id  # else the error is the response
            raise
        finally:
            if outcome:
                outcome.close()

    async def _put(self, query: str, timeout: float, *preferences: str) -> Json:
        """Empty after a 202."""
        self._update_wait()
        prefer = ", ".join([*self._preferences, *preferences])
        headers = self._headers + (f"Prefer: {prefer}\r\n" if prefer else "")
        self._may_exist = self._was_sent = True
        self._asked, path = monotonic(), f"/v1/claims/{self.claim.id}{query}"
        return await self._link.pool.request(self._io, "PUT", path, self._fields(), timeout if timeout < TIMEOUT_MAX else None, headers)

    async def _refresh_deadline(self) -> None:
        """A full sidecar of 0.5.0 admits a renewal, but no read. The renewal of a durable claim waits for disks, so it comes second."""
        claim, pool, path = self.claim, self._link.pool, f"/v1/claims/{self.claim.id}"
        async with pool.limit.take("deadline", self._io, ANSWER_MAX):
            if claim.durable:
                try:
                    claim.accept(asked := monotonic(), await pool.request(self._io, "GET", path))
                    if claim.deadline > asked:  # a sidecar that has restarted since the grant promises nothing
                        return
                except LockError as error:
                    if error.code != "overloaded":
                        raise
            claim.accept(monotonic(), await pool.request(self._io, "POST", f"{path}/renew", {}))

    def _fields(self) -> Json:
        fields = self._body.copy()
        if self._wait_ms > WAIT_MS_MAX:
            fields.pop("wait_ms", None)
            fields["wait_forever"] = True
        elif self._wait_ms > 0:
            fields["wait_ms"] = round(self._wait_ms)
        return fields

    def _timeout(self) -> float:
        return max(self._wait_ms, 0) / 1000 + (SLACK if self._wait_ms <= WAIT_MS_MAX else 0)

    async def _prepare_repeat(self, error: LockError, existed: bool) -> float:
        """Returns the pause, or raises the error for the caller. `existed` is `_may_exist` from before the attempt."""
        now, is_long = monotonic(), self._wait_ms > WAIT_MS_MAX
        if self._link.pool.inherited:
            raise error
        if isinstance(error, NoAnswer) and not self._was_sent and dev_server_uses.get(self._link.url) == 0:
            raise error  # a test server does not come back
        timed_out = isinstance(error, NoAnswer) and error.timed_out
        if timed_out and is_long and now >= self._wait_until:
            raise LockError("wait-timeout", "the wait ended", True)
        # A sidecar without a state directory cannot resume a durable claim.
        if (error.code == "claim-conflict" and existed) or self._repeats_after_expiry(error, now):
            await self._replace_claim()
            return RETRY
        is_final = error.code in FINAL_CODES and not self.claim.durable
        if not self.claim.tokens and (is_final or (error.problem.get("status", 500) < 500 and not is_outage(error))):
            self._may_exist = existed
        stream_is_gone = is_not_found(error) and not self.claim.tokens
        if stream_is_gone and self.claim.client_id:
            self._link.keeper.retire(self.claim.client_id)
        is_stale = stream_is_gone or (self._was_sent and isinstance(error, NoAnswer) and not timed_out)
        if not is_outage(error) or (pause := self._outage.pause(error, self._wait_until - now, is_stale)) is None:
            raise _before_grant(error)
        # Any other claim keeps its id, and so its place in the queue, or a grant whose response was lost.
        if is_final or (isinstance(error, LockLost) and not stream_is_gone):
            await self._replace_claim()
        return pause

    async def _replace_claim(self) -> None:
        await self.withdraw(self._io, can_wait=False)
        self.claim = Claim(secrets.token_hex(16), self.claim.durable)
        self._may_exist = self._may_wait_on_stream = False

    def _repeats_after_expiry(self, error: LockError, now: float) -> bool:
        """Nobody renews a grant that lies unread, as behind a busy event loop. Even a call without a wait gets a second claim."""
        if not isinstance(error, LockLost) or error.reason != "ttl-expired" or self.claim.durable:
            return False
        is_first, self._has_expired = not self._has_expired, True
        return is_first or now < self._wait_until


def _before_grant(error: LockError) -> LockError:
    """A caller that never had the lock has not lost it, and can try again."""
    if not isinstance(error, LockLost):
        return with_option_names(error)
    code = "sidecar-unreachable" if is_not_found(error) else error.reason
    return LockError(code, f"the claim ended during the wait: {error.reason}", True, error.problem)
