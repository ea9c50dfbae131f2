"""The life of a lock object, from its request to its release."""

import contextlib
import time
from collections.abc import Callable
from types import FrameType
from typing import Literal, NamedTuple, Self

from ._acquisition import Acquisition
from ._caller import current_actor, holder_info, trace_headers
from ._claim import Claim
from ._connection import Json
from ._durations import Duration, in_milliseconds
from ._errors import LockError, LockLost
from ._io import IO
from ._link import Link, link_to
from ._owners import Block, with_statement
from ._sidecar import Sidecar, claim_path

TAKEN = ("lock-held", "lock-delay", "wait-timeout")


class Request(NamedTuple):
    sidecar: Sidecar
    body: Json
    on_loss: Callable[[LockLost], object] | None
    reentrant: bool = False
    holder_info: bool = False
    async_release: bool = False


class BaseLock:
    """What locks for threads and for asyncio share."""

    _io: IO
    _link: Link  # from the acquisition on, which may happen in a fork

    def __init__(self, request: Request) -> None:
        self._request, self._on_loss = request, request.on_loss
        self._claim = Claim("", False)
        self._state: Literal["new", "waiting", "held", "releasing", "over"] = "new"
        self._acquisition: Acquisition | None = None
        self._block: Block | None = None
        self._reentry_key: object = None
        self._awaits_block = False  # acquired by the client, so one `with` may take it over

    @property
    def claim_id(self) -> str:
        """Identifies the holder."""
        return self._claim.id

    @property
    def tokens(self) -> dict[str, int]:
        """The fencing token of each lock, by name."""
        return self._claim.tokens

    @property
    def token(self) -> int:
        """The fencing token. Send it with every access: the resource refuses smaller ones."""
        if len(self.tokens) != 1:
            raise ValueError("use tokens[NAME]: this claim has several locks" if self.tokens else "not acquired yet")
        return next(iter(self.tokens.values()))

    @property
    def deadline(self) -> float:
        """The lock is certain until then, in time of `time.monotonic()`."""
        return self._claim.deadline if self._state == "held" else 0.0

    @property
    def lost(self) -> LockLost | None:
        """The loss, once there was one."""
        if self._state == "held" and not self._is_parents():
            self._link.keeper.check(self._claim)
        return self._claim.lost

    def check(self) -> None:
        """Raises LockLost unless you are certain to hold the lock now."""
        if self._is_parents():
            raise LockLost("forked")
        if self.lost or self._state != "held":
            raise self.lost or LockLost("deadline-passed")

    def _is_parents(self) -> bool:
        return self._state != "new" and self._link.pool.inherited

    def _is_held(self) -> bool:
        return self._state == "held" and not self._claim.lost and not self._is_parents()

    def _report(self, lost: LockLost) -> None:
        """Runs in a background thread, which must not wait for the app."""
        raise NotImplementedError

    def _begin(self) -> None:
        if self._state != "new":
            raise RuntimeError("a lock object can be acquired once: call client.lock(...) again")
        self._link, self._state = link_to(self._request.sidecar), "waiting"

    def _hold(self, claim: Claim) -> None:
        self._claim, self._state = claim, "held"
        claim.listeners.append(self._report)

    def _adopt(self, claim_id: str) -> Self:
        self._begin()
        self._hold(Claim(claim_id, durable=True))
        self._awaits_block = True
        return self

    def _wants_report(self) -> bool:
        return self._on_loss is not None

    def _watch(self) -> None:
        # Else the keeper would remember each durable lock that was handed over, for up to a month.
        if not self._claim.durable or self._wants_report():
            self._link.keeper.keep(self._claim)

    async def _acquire(self, statement: FrameType | None = None) -> Self:
        self._begin()
        try:
            self._hold(await self._obtain(statement))
            if self._claim.lost:
                raise self._claim.lost
            if self._reentry_key:
                self._link.reentrant[self._reentry_key] = self._claim
            if self._claim.durable:
                self._watch()
            return self
        except BaseException as error:
            await self._undo(error)
            raise

    async def _obtain(self, statement: FrameType | None) -> Claim:
        body, actor = self._request.body.copy(), current_actor()
        if self._request.reentrant:
            self._reentry_key = (actor, _lock_set(body))
            if claim := self._link.reentrant.get(self._reentry_key):
                self._link.keeper.check(claim)
                return claim
        if statement and "owner" not in body and not body.get("durable"):
            self._block = Block(actor, statement, self._is_held)
            body["implicit_owner"] = self._block.owner
        if self._request.holder_info:
            body.setdefault("app", holder_info(actor))
        self._acquisition = Acquisition(self._link, self._io, body, trace_headers())
        await self._acquisition.run()
        self._acquisition.claim.async_release = self._request.async_release
        return self._acquisition.claim

    async def _undo(self, error: BaseException) -> None:
        """Ends an acquisition whose caller gets `error` instead of the lock."""
        if self._state == "held":
            self._leave_claim()
        self._state = "over"
        self._end_block(released=isinstance(error, LockError) and error.problem.get("status") == 409)
        if self._acquisition:
            await self._acquisition.withdraw(can_wait=not isinstance(error, GeneratorExit))

    async def _acquire_for_block(self) -> Self:
        self._awaits_block = True
        return await self._acquire()

    async def _try_acquire(self) -> Self | None:
        try:
            return await self._acquire_for_block()
        except LockError as error:
            if error.code in TAKEN:
                return None
            raise

    async def _enter(self, caller: FrameType) -> Self:
        if not self._awaits_block:
            return await self._acquire(with_statement(caller))
        self._awaits_block = False
        self.check()
        return self

    async def _renew(self, ttl: Duration | None) -> Self:
        self.check()
        claim, asked = self._claim, time.monotonic()
        try:
            path, body = f"{claim_path(claim.id)}/renew", in_milliseconds(ttl=ttl)
            claim.accept(asked, await self._link.pool.request(self._io, "POST", path, body))
        except LockLost as lost:
            if claim.tokens:
                self._link.keeper.lose(claim, lost.reason)
            raise
        if claim.lost:
            raise claim.lost
        self._watch()
        return self

    async def _release(self) -> None:
        if self._state not in ("held", "releasing") or self._is_parents():
            return  # a repeat, or not ours to give back
        lost = self.lost
        if self._state == "releasing" or self._leave_claim():
            await self._delete()
        else:
            self._state = "over"
            self._end_block(released=False)
        if lost:
            raise lost

    def _leave_claim(self) -> bool:
        """Returns whether this was the claim's last lock object."""
        claim = self._claim
        with contextlib.suppress(ValueError):  # two threads release at once
            claim.listeners.remove(self._report)
        if claim.listeners:
            return False
        self._link.reentrant.pop(self._reentry_key, None)
        return True

    async def _delete(self) -> None:
        claim, link, path = self._claim, self._link, claim_path(self._claim.id)
        try:
            self._state, claim.released = "releasing", True
            link.keeper.forget(claim)
            if claim.lost:
                await link.cleanup.delete(self._io, path)
            else:
                # Keeps the event off the stream, unless the id came from outside: then another lock object may need it.
                query = "" if claim.durable else link.keeper.streams.client_query()
                headers = "Prefer: respond-async\r\n" if claim.async_release else ""
                await link.pool.insist(self._io, "DELETE", path + query, headers)
            self._state = "over"
        except LockLost:
            self._state = "over"
            raise
        finally:
            self._end_block(released=self._state == "over" and not claim.lost)
            if self._state == "over" and not claim.durable:
                link.keeper.streams.close(claim.id)
            elif not claim.durable:  # the caller can repeat the release, but the end of a block does not
                link.cleanup.delete_later(path)
                link.keeper.abandon(claim)

    def _end_block(self, released: bool) -> None:
        block, self._block = self._block, None
        if block:
            block.end(released)

    async def _exit(self, block_failed: bool) -> None:
        try:
            if not self._claim.durable:
                await self._release()
            elif self._state == "held" and (lost := self.lost):
                raise lost  # without a release: another process may have taken the lock over
        except LockError:
            if not block_failed:  # the error of the block says more
                raise


def _lock_set(body: Json) -> frozenset[object]:
    locks = body["locks"] if "locks" in body else [body | {"name": body["lock"]}]
    return frozenset((it["name"], it.get("mode") == "shared", it.get("permits", 1), it.get("limit")) for it in locks)
