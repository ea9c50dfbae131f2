"""The requests from a claim to its grant."""

import math
import secrets

from ._claim import Claim
from ._clock import monotonic
from ._connection import Json
from ._durations import ANSWER_MAX, RETRY
from ._errors import LockError, LockLost, NoAnswer, is_not_found
from ._io import IO
from ._link import Link
from ._options import with_option_names

WAIT_MS_MAX = 3_600_000  # of one request; the client times a longer wait itself
RESTART_MAX = 10.0  # seconds for which a claim waits for its sidecar to return
SLACK = 10.0  # seconds after the end of the wait until the sidecar counts as hanging
NEWER_FIELDS = ("app", "implicit_owner", "wait_forever")


class Acquisition:
    """If `run` raises anything, the caller must call `withdraw`."""

    def __init__(self, link: Link, io: IO, body: Json, headers: str) -> None:
        self._link, self._io, self._body, self._headers = link, io, body, headers
        self.claim = Claim(secrets.token_hex(16), bool(body.get("durable")))
        self._wait_ms: float = math.inf if body.get("wait_forever") else body.get("wait_ms", 0)
        self._wait_until = monotonic() + self._wait_ms / 1000
        self._client_id: str | None = None
        self._may_exist = False
        self._sent_at = math.inf
        self._broke_at: float | None = None
        self._has_expired = False

    async def run(self) -> None:
        while True:
            self._sent_at = math.inf
            try:
                return await self._attempt()
            except LockError as error:
                self._prepare_repeat(error)
            await self._io.sleep(RETRY)
            if self._wait_ms > 0:
                self._wait_ms = max((self._wait_until - monotonic()) * 1000, 1)

    async def withdraw(self, io: IO, can_wait: bool) -> None:
        """Makes sure that nobody has the lock. A DELETE that overtakes the claim uses its id up."""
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
        self._may_exist = True
        asked = self._sent_at = monotonic()
        claim.accept(asked, await pool.request(io, "PUT", path + query, self._fields(), self._timeout(), self._headers))
        if not client_id and not claim.durable and not keeper.streams.is_open(claim.id):
            await keeper.streams.open_for_claim(io, claim.id, ANSWER_MAX)
        # The safe time counts from the grant, and after a wait nobody knows when that was.
        if claim.is_early(asked, now := monotonic()):
            claim.accept(now, await pool.request(io, "GET", path))
        if claim.lost:
            raise claim.lost
        if claim.durable:
            keeper.idle.unpin(claim.id)
        else:
            keeper.keep(claim)
            if not keeper.streams.is_open(client_id or claim.id):
                keeper.rebind()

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

    def _prepare_repeat(self, error: LockError) -> None:
        """Raises the error for the caller if a repeat is of no use."""
        now, is_long = monotonic(), self._wait_ms > WAIT_MS_MAX
        if not self._may_exist or self._link.pool.inherited:
            raise error
        if isinstance(error, NoAnswer) and error.timed_out:
            raise LockError("wait-timeout", "the wait ended", True) if is_long and now >= self._wait_until else error
        # A sidecar of an earlier release needs a new claim each hour. One without a state directory cannot resume a durable one.
        hour_is_over = error.code == "wait-timeout" and is_long and not self._client_id
        if hour_is_over or (error.code == "claim-conflict" and self._broke_at) or self._repeats_after_expiry(error, now):
            self._link.keeper.forget(self.claim)
            self._link.cleanup.delete_later(self._unused_path())
            self._link.keeper.idle.unpin(self.claim.id)
            self.claim = Claim(secrets.token_hex(16), self.claim.durable)
            return
        stream_is_gone = is_not_found(error) and not self.claim.tokens
        if stream_is_gone and self._client_id:
            self._link.keeper.retire(self._client_id)
        if stream_is_gone or isinstance(error, NoAnswer):
            if self._broke_at is None or now - self._sent_at > 1:  # else this is still the same outage
                self._broke_at = now
        elif self._broke_at is None or error.problem.get("status") != 503:
            # A refusal of the first request leaves nothing behind.
            self._may_exist = bool(self._broke_at or self.claim.tokens) or error.problem.get("status", 500) >= 500
            raise _before_grant(error)
        if now - self._broke_at >= min(self._body.get("ttl_ms", math.inf) / 1000, RESTART_MAX):
            raise _before_grant(error)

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
