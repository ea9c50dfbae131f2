"""The life of a lock object, from its request to its release."""

import asyncio
import contextlib
import contextvars
from collections.abc import Callable, Mapping
from types import FrameType
from typing import Literal, NamedTuple, Self

from ._acquisition import Acquisition
from ._address import dev_server_uses, test_servers
from ._caller import Actor, app_frame, current_actor, holder_info, in_signal_handler, trace_headers
from ._claim import Claim
from ._clock import monotonic
from ._connection import Json
from ._durations import Duration, in_milliseconds
from ._errors import LockError, LockLost, is_early_loss
from ._io import BLOCKING, IO, Interruptible, run
from ._latch import Latch
from ._link import Link, link_to
from ._log import logger
from ._options import Namer, lock_names, name_fields
from ._owners import Block, with_statement
from ._reentry import Entry
from ._sidecar import Sidecar, claim_path
from ._wait import Wait
from ._work import Work, gave_up_waiting

TAKEN = ("lock-held", "lock-delay", "wait-timeout")
PREFER_LOST = "Prefer: lost\r\n"  # the sidecar may not know of the loss, and would count a release
CALLBACK_MAX = 5.0  # seconds that a release waits for `on_loss`, which may need a mutex of the caller
WORK_WAIT_MAX = 5.0  # seconds that a release waits for a block, which may itself wait for the caller

in_block: set["BaseLock"] = set()  # the lock objects whose `with` statement runs


class Request(NamedTuple):
    sidecar: Callable[[], Sidecar]
    body: Json
    on_loss: Callable[[LockLost], object] | None
    reentrant: bool = False
    holder_info: bool = False
    async_release: bool = False
    namer: Namer | None = None
    candidate: bool = False  # in an election

    def for_call(self, args: tuple[object, ...], kwargs: Mapping[str, object]) -> "Request":
        """The request for one call of a decorated function."""
        if not self.namer:
            return self
        named = self.namer(*args, **kwargs)
        return self._replace(body=self.body | name_fields(named if isinstance(named, list | tuple) else [named]), namer=None)


class BaseLock:
    """What locks for threads and for asyncio share."""

    _io: IO
    _link: Link  # from the acquisition on, which may happen in a fork
    _context: contextvars.Context  # of the code that has taken the lock

    def __init__(self, request: Request) -> None:
        self._request, self._on_loss = request, request.on_loss
        self._claim = Claim("", False)
        self._state: Literal["new", "waiting", "held", "releasing", "over"] = "new"
        self._acquisition: Acquisition | None = None
        self._wait: Wait | None = None
        self._block: Block | None = None
        self._entry: Entry[BaseLock] | None = None
        self._awaits_block = False  # acquired by the client, so one `with` may take it over
        self._acquirer: Actor | None = None
        self._work: Work | None = None
        self._reported: LockLost | None = None  # a loss, or the request to stop
        self._stop: LockLost | None = None  # the request to stop, if it came through this object
        self._delivered = Latch()  # `on_loss` has returned
        self._deliverer: Actor | None = None  # runs `on_loss` now

    def __repr__(self) -> str:
        names, lost = lock_names(self._request.body), self._claim.lost or self._reported
        state = f"lost ({lost.reason})" if lost else self._state
        return f"<sidelock.{type(self).__name__} {self.tokens or names} {state}>"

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
        """The lock is certain until then, in time of `time.monotonic()`, also while a test replaces that clock."""
        return self._claim.deadline if self._state == "held" else 0.0

    @property
    def lost(self) -> LockLost | None:
        """The loss, once there was one. A release or resignation from elsewhere counts as one."""
        if self._state == "held" and not self._is_parents():
            self._link.keeper.check(self._claim)
        return self._claim.lost or self._reported

    def check(self) -> None:
        """Raises LockLost unless you are certain to hold the lock now."""
        if self._is_parents():
            raise LockLost("forked")
        if self.lost or self._state != "held":
            raise self.lost or LockLost("deadline-passed" if self._state in ("new", "waiting") else "released")

    def _is_parents(self) -> bool:
        return self._state != "new" and self._link.pool.inherited

    def _is_held(self) -> bool:
        return self._state == "held" and not self._claim.lost and not self._is_parents()

    def _is_in_use(self) -> bool:
        """False once only the release is left to do."""
        return self._is_held() and (not self._reported or self._work is not None)

    def _notify(self, lost: LockLost) -> None:
        if not self._reported:
            self._reported = lost
            self._report(lost)

    def _report(self, lost: LockLost) -> None:
        """May run in a background thread, which must not wait for the app. Leads to a call of `_deliver`."""
        raise NotImplementedError

    def _finish_report(self) -> None:
        """For the test kit: blocks until `on_loss` has returned."""
        if self._reported and self._wants_report() and self._deliverer is not current_actor():
            run(BLOCKING.wait(self._delivered, CALLBACK_MAX))

    def _deliver(self, lost: LockLost) -> None:
        try:
            self._deliverer = current_actor()
            if self._on_loss:
                self._context.run(self._on_loss, lost)
        finally:
            self._deliverer = None
            self._delivered.set()

    def _begin(self) -> None:
        if self._request.namer:
            raise TypeError("a lock whose name comes from a function can only decorate a function")
        if self._state != "new":
            raise RuntimeError("a lock object can be acquired once: call client.lock(...) again")
        self._acquirer, self._context = current_actor(), contextvars.copy_context()
        self._link, self._state = link_to(self._request.sidecar()), "waiting"

    def _hold(self, claim: Claim) -> None:
        self._claim, self._state = claim, "held"
        claim.listeners.append(self)

    def _adopt(self, claim_id: str) -> Self:
        self._begin()
        self._hold(Claim(claim_id, durable=True))
        self._awaits_block = True
        return self

    def _wants_report(self) -> bool:
        return self._on_loss is not None

    def _watch(self) -> None:
        if self._link.url in test_servers:
            self._link.keeper.durable_in_test.add(self._claim)
        # Else the keeper would remember each durable lock that was handed over, for up to a month.
        if not self._claim.durable or self._wants_report():
            self._link.keeper.keep(self._claim)

    async def _acquire(self, block_caller: FrameType | None = None, wait: Wait | None = None) -> Self:
        """`block_caller` has called `__enter__`."""
        self._begin()
        wait = self._wait = wait or Wait(self._io)
        try:
            if dev_server_uses:
                self._link.waits_in_test[wait] = self._request.body.get("lock")
            self._hold(self._reenter(block_caller) or await self._obtain(block_caller, wait.io))
            wait.io.check()
            if self._claim.lost or self._claim.released:
                raise self._claim.lost or LockLost("released")
            if self._entry:
                self._entry.open(self)
            if self._claim.durable:
                self._watch()
            return self
        except BaseException as error:
            await self._undo(error)
            raise
        finally:
            wait.decided.set()
            self._link.waits_in_test.pop(wait, None)

    def _reenter(self, block_caller: FrameType | None) -> Claim | None:
        if not self._request.reentrant:
            return None
        self._entry = Entry(self._link, self._request.body, block_caller or app_frame())
        for holder in self._entry.holders():
            holder.check()
            return holder._claim
        return None

    async def _obtain(self, block_caller: FrameType | None, io: Interruptible) -> Claim:
        body, actor = self._request.body.copy(), self._acquirer or current_actor()
        statement = block_caller and with_statement(block_caller)
        if statement and "owner" not in body and not body.get("durable"):
            self._block = Block(actor, statement, self._is_held)
            # The prefix states that no outer block can end while this one waits.
            body["implicit_owner"] = f"stack.{self._block.owner}"
        if self._request.holder_info:
            body.setdefault("app", holder_info(actor))
        self._acquisition = Acquisition(self._link, io, body, trace_headers(), self._request.candidate)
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
            await self._acquisition.withdraw(self._io, can_wait=not isinstance(error, GeneratorExit))

    async def _acquire_for_block(self, wait: Wait | None = None) -> Self:
        self._awaits_block = True
        return await self._acquire(wait=wait)

    async def _try_acquire(self) -> Self | None:
        try:
            return await self._acquire_for_block()
        except LockError as error:
            if error.code in TAKEN:
                return None
            raise

    async def _enter(self, caller: FrameType) -> Self:
        if self._state != "new" and not self._awaits_block:
            self._begin()  # raises
        # Before the check: a release from elsewhere then either finds the work, or makes the check fail.
        self._work = Work(caller)
        in_block.add(self)
        try:
            if not self._awaits_block:
                return await self._acquire(caller)
            self._awaits_block = False
            self.check()
            return self
        except BaseException:
            await self._exit(block_failed=True)
            raise

    async def _renew(self, ttl: Duration | None) -> Self:
        self.check()
        claim, asked = self._claim, monotonic()
        try:
            path, body = f"{claim_path(claim.id)}/renew", in_milliseconds(ttl=ttl)
            claim.accept(asked, await self._link.pool.request(self._io, "POST", path, body))
        except LockLost as lost:
            if claim.tokens:
                self._link.keeper.lose(claim, lost.reason, lost.trace_id)
            raise
        if claim.is_early(asked, monotonic()):
            await self._refresh_deadline()
        if claim.lost:
            raise claim.lost
        self._watch()
        return self

    async def _refresh_deadline(self) -> None:
        """A read waits for no disk. Without it, a slow renewal leaves too little time for the next one."""
        claim, renewed, asked = self._claim, self._claim.deadline, monotonic()
        with contextlib.suppress(LockError):  # the deadline of the renewal stands
            answer = await self._link.pool.request(self._io, "GET", claim_path(claim.id))
            if claim.deadline == renewed:  # else another renewal may have shortened the lease
                claim.extend(asked, answer.get("safe_for_ms", 0))

    async def _give_up(self, reason: Literal["released", "resigned"]) -> None:
        """A release that the app asks for. Unless it comes from the holder, the work is stopped first."""
        if self._state == "waiting" and self._wait and not self._is_parents():
            await self._wait.withdraw(LockError("claim-withdrawn", "the lock was released while it waited"))
        if self._state == "held" and not self._is_parents() and not self._is_ordinary(reason):
            was_reported = self.lost is not None  # then the caller may be `on_loss` itself
            self._request_stop(reason)
            if not (work := self._work):
                if self._on_loss and not was_reported:
                    await self._io.wait(self._delivered, CALLBACK_MAX)
            elif self._deliverer is current_actor() or work.is_held_up_by_caller(caller_blocks=self._io is BLOCKING):
                return self._release_later(work)  # a wait would only delay the end of the work
            else:
                return await self._release_after(work)
        await self._release()

    async def _release_after(self, work: Work) -> None:
        try:
            await self._io.wait(work.ended, WORK_WAIT_MAX)
        except asyncio.CancelledError:  # the cancellation of a block reaches the tasks that it awaits
            self._release_later(work)
            raise
        await self._release()
        if self._claim.lost:  # also if the block has released
            raise self._claim.lost

    def _release_later(self, work: Work) -> None:
        """Leads to a call of `_release_overdue`, unless the work ends within `WORK_WAIT_MAX`."""
        raise NotImplementedError

    async def _release_overdue(self) -> None:
        with contextlib.suppress(LockError):  # the end of the block tries again, and reports a loss
            await self._release()

    def _is_ordinary(self, reason: str) -> bool:
        """Whether the holder itself gives the lock back, and so knows that its work is over."""
        if work := self._work:
            return reason == "released" and work.is_done_by_caller() and not in_signal_handler()
        return self._acquirer is current_actor() and not (self._on_loss and in_signal_handler())

    def _request_stop(self, reason: str) -> None:
        stop = self._stop = self._stop or self._reported or LockLost(reason)
        listeners = self._claim.listeners.copy()
        if self in listeners:
            # Reentrant blocks inside this one are a part of its work.
            for listener in listeners[listeners.index(self) :] if self._work else [self]:
                listener._notify(stop)

    def _must_report_end(self, error: BaseException | None) -> bool:
        """Whether the block ends with `error`, while a thread or task that it has waited for may go on."""
        if not (error and self._on_loss and gave_up_waiting(error)):
            return False
        return self._is_held() and not self._claim.durable and not self.lost

    def _is_own_stop(self, error: BaseException | None) -> bool:
        """Whether the error is only the request to stop this block, which is no failure."""
        if isinstance(error, BaseExceptionGroup):
            return all(map(self._is_own_stop, error.exceptions))
        return error is not None and error is self._stop and not self._claim.lost

    async def _release(self, ends_block: bool = False) -> None:
        if self._state not in ("held", "releasing") or self._is_parents():
            return  # a repeat, or not ours to give back
        lost = self.lost and (self._claim.lost or self._claim.released_by_id)
        if self._state == "releasing" or self._leave_claim():
            try:
                await self._delete()
            except LockError as error:
                if not ends_block or is_early_loss(error):
                    raise
                logger.warning("sidelock: the release of %s failed after its block had ended: %s", ", ".join(self.tokens), error)
        else:
            self._state = "over"
            self._end_block(released=False)
        if lost:
            raise lost

    def _leave_claim(self) -> bool:
        """Returns whether this was the claim's last lock object."""
        claim = self._claim
        with contextlib.suppress(ValueError):  # two threads release at once
            claim.listeners.remove(self)
        if self._entry:
            self._entry.close()
        return not claim.listeners

    async def _delete(self) -> None:
        claim, link, path = self._claim, self._link, claim_path(self._claim.id)
        try:
            self._state, claim.released = "releasing", True
            link.keeper.forget(claim)
            if claim.lost:
                await link.cleanup.delete(self._io, path, PREFER_LOST)
            else:
                # Keeps the event off the stream, unless the id came from outside: then another lock object may need it.
                query = "" if claim.durable else link.keeper.streams.client_query()
                headers = "Prefer: respond-async\r\n" if claim.async_release else ""
                await link.pool.insist_on_delete(self._io, path + query, headers)
            self._state = "over"
        except LockLost:
            self._state = "over"
            raise
        finally:
            self._end_block(released=self._state == "over" and not claim.lost)
            if self._state != "over" and not claim.durable:  # the caller can repeat the release, but the end of a block does not
                link.cleanup.delete_later(path, PREFER_LOST if claim.lost else "")
                link.keeper.abandon(claim)
            link.keeper.idle.unpin(claim.id)

    def _end_block(self, released: bool) -> None:
        block, self._block = self._block, None
        if block:
            block.end(released)

    async def _exit(self, block_failed: bool) -> None:
        # Before the test of `_stop`: a release from elsewhere then either is seen here, or does not find the work.
        work, self._work = self._work, None
        in_block.discard(self)
        try:
            if not self._claim.durable or self._stop:
                await self._release(ends_block=True)
                if self._stop and self._claim.lost and not self._is_parents():  # also if the other caller has released
                    raise self._claim.lost
            elif self._state == "held" and self.lost and (lost := self._claim.lost):
                raise lost  # without a release: another process may have taken the lock over
        except LockError:
            if not block_failed:  # the error of the block says more
                raise
        finally:
            if work:
                work.ended.set()
