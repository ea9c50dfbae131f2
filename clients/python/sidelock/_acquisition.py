"""The requests from a claim to its grant."""

import math
import secrets

from ._address import dev_server_uses
from ._admission import Ticket, files_max
from ._claim import Claim
from ._clock import monotonic
from ._connection import Json
from ._durations import ANSWER_MAX, RETRY
from ._errors import LockError, LockLost, NoAnswer, is_not_found
from ._io import IO, Interruptible
from ._link import Link
from ._options import with_option_names
from ._outage import FINAL_CODES, Outage, is_outage

WAIT_MS_MAX = 3_600_000  # of one request; the client times a longer wait itself
SLACK = 10.0  # seconds after the end of the wait until the sidecar counts as hanging
NEWER_FIELDS = ("app", "implicit_owner", "wait_forever")


class Acquisition:
    """If `run` raises anything, the caller must call `withdraw`."""

    def __init__(self, link: Link, io: Interruptible, body: Json, headers: str, is_candidate: bool, is_nested: bool) -> None:
        self._link, self._io, self._body = link, io, body
        self._headers = headers + ("Prefer: candidate\r\n" if is_candidate else "")
        # Priorities, the detection of deadlocks and the list of candidates need the claim at the sidecar.
        is_plain = not is_candidate and "owner" not in body and "priority" not in body
        self._ticket = Ticket((link.url, *_wanted_locks(body)) if is_plain else None, is_urgent=is_nested)
        self.claim = Claim(secrets.token_hex(16), bool(body.get("durable")))
        self._wait_ms: float = math.inf if body.get("wait_forever") else body.get("wait_ms", 0)
        self._wait_until = monotonic() + self._wait_ms / 1000
        self._client_id: str | None = None
        self._may_exist = False
        self._was_sent = False  # in the last attempt
        self._has_expired = False
        self._outage = Outage()

    async def run(self) -> None:
        if self._wait_ms <= 0:
            return await self._repeat_attempts()
        await self._wait_for_admission()
        await self._repeat_attempts()
        self._link.admission.leave(self._ticket)

    async def withdraw(self, io: IO, can_wait: bool) -> None:
        """Makes sure that nobody has the lock."""
        try:
            await self._delete_claim(io, can_wait)
        finally:
            if not self._link.pool.inherited:
                self._link.admission.leave(self._ticket)  # only now, because the DELETE needs a file, too

    async def _wait_for_admission(self) -> None:
        self._link.admission.enter(self._ticket)
        while not self._ticket.admitted.is_set:
            if (left := self._wait_until - monotonic()) <= 0:
                detail = f"the wait ended inside this process, behind its other waiting calls (its limit on open files is {files_max()})"
                raise LockError("wait-timeout", detail, True)
            await self._io.sleep(min(left, WAIT_MS_MAX / 1000), until=self._ticket.admitted)
            self._update_wait()

    def _update_wait(self) -> None:
        if self._wait_ms > 0:
            self._wait_ms = max((self._wait_until - monotonic()) * 1000, 1)

    async def _repeat_attempts(self) -> None:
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

    async def _delete_claim(self, io: IO, can_wait: bool) -> None:
        """A DELETE that overtakes the claim uses its id up."""
        if self._link.pool.inherited:
            return
        self.claim.released = True
        self._link.keeper.forget(self.claim)
        try:
            if self._may_exist and can_wait:
                await self._link.cleanup.delete(io, self._unused_path())
            elif self._may_exist:
                self._link.cleanup.delete_later(self._unused_path())
        finally:
            self._link.keeper.idle.unpin(self.claim.id)

    def _unused_path(self) -> str:
        return f"/v1/claims/{self.claim.id}" + ("?unused=true" if self._client_id else "")

    async def _attempt(self) -> None:
        io, claim, pool, keeper = self._io, self.claim, self._link.pool, self._link.keeper
        keeper.idle.pin(claim.id)
        claim.client_id = None
        keeper.expect(claim)
        client_id = self._client_id = await keeper.streams.client_id(io)
        claim.client_id = client_id or ""
        path, query = f"/v1/claims/{claim.id}", f"?client={client_id}" if client_id else ""
        self._may_exist = self._was_sent = True
        asked = monotonic()
        claim.accept(asked, await pool.request(io, "PUT", path + query, self._fields(), self._timeout(), self._headers))
        if not client_id and not claim.durable and not keeper.streams.is_open(claim.id):
            await keeper.streams.open_for_claim(io, claim.id, ANSWER_MAX)
        # The safe time counts from the grant, and after a wait nobody knows when that was.
        if claim.is_early(asked, now := monotonic()):
            claim.accept(now, await self._ask_for_deadline(path))
        if claim.durable and claim.deadline <= now:  # a sidecar that has restarted since the grant promises nothing
            claim.accept(monotonic(), await pool.request(io, "POST", f"{path}/renew", {}))
        if claim.lost:
            raise claim.lost
        if claim.durable:
            keeper.idle.unpin(claim.id)
        else:
            keeper.keep(claim)
            if not keeper.streams.is_open(client_id or claim.id):
                keeper.rebind()

    async def _ask_for_deadline(self, path: str) -> Json:
        """A full sidecar of 0.5.0 admits a renewal, but no read. The renewal of a durable claim waits for disks, so it comes second."""
        if self.claim.durable:
            try:
                return await self._link.pool.request(self._io, "GET", path)
            except LockError as error:
                if error.code != "overloaded":
                    raise
        return await self._link.pool.request(self._io, "POST", f"{path}/renew", {})

    def _fields(self) -> Json:
        fields = self._body.copy()
        if self._wait_ms > 0:
            fields["wait_ms"] = round(min(self._wait_ms, WAIT_MS_MAX))
        if not self._client_id:
            return {name: value for name, value in fields.items() if name not in NEWER_FIELDS}
        if self._wait_ms > WAIT_MS_MAX:
            del fields["wait_ms"]
            fields["wait_forever"] = True
        return fields

    def _timeout(self) -> float | None:
        if self._wait_ms <= WAIT_MS_MAX:
            return max(self._wait_ms, 0) / 1000 + SLACK
        return self._wait_ms / 1000 if self._wait_ms < 2**31 else None  # the longest timeout of poll(2)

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
        # A sidecar of an earlier release needs a new claim each hour. One without a state directory cannot resume a durable one.
        hour_is_over = error.code == "wait-timeout" and is_long and not self._client_id
        if hour_is_over or (error.code == "claim-conflict" and existed) or self._repeats_after_expiry(error, now):
            await self._replace_claim()
            return RETRY
        is_final = error.code in FINAL_CODES and not self.claim.durable
        if not self.claim.tokens and (is_final or (error.problem.get("status", 500) < 500 and not is_outage(error))):
            self._may_exist = existed
        stream_is_gone = is_not_found(error) and not self.claim.tokens
        if stream_is_gone and self._client_id:
            self._link.keeper.retire(self._client_id)
        is_stale = stream_is_gone or (self._was_sent and isinstance(error, NoAnswer) and not timed_out)
        if not is_outage(error) or (pause := self._outage.pause(error, self._wait_until - now, is_stale)) is None:
            raise _before_grant(error)
        # Any other claim keeps its id, and so its place in the queue, or a grant whose response was lost.
        if is_final or (isinstance(error, LockLost) and not stream_is_gone):
            await self._replace_claim()
        return pause

    async def _replace_claim(self) -> None:
        await self._delete_claim(self._io, can_wait=False)
        self.claim, self._may_exist = Claim(secrets.token_hex(16), self.claim.durable), False

    def _repeats_after_expiry(self, error: LockError, now: float) -> bool:
        """Nobody renews a grant that lies unread, as behind a busy event loop. Even a call without a wait gets a second claim."""
        if not isinstance(error, LockLost) or error.reason != "ttl-expired" or self.claim.durable:
            return False
        is_first, self._has_expired = not self._has_expired, True
        return is_first or now < self._wait_until


def _wanted_locks(body: Json) -> list[str]:
    """As text, because the sidecar has yet to check the values."""
    return sorted(repr((it.get("name", it.get("lock")), it.get("mode"))) for it in body.get("locks", [body]))


def _before_grant(error: LockError) -> LockError:
    """A caller that never had the lock has not lost it, and can try again."""
    if not isinstance(error, LockLost):
        return with_option_names(error)
    code = "sidecar-unreachable" if is_not_found(error) else error.reason
    return LockError(code, f"the claim ended during the wait: {error.reason}", True, error.problem)
