"""The lock objects for threads and for asyncio: blocks, decorators, and how each reports a loss."""

import asyncio
import contextlib
import contextvars
import functools
import sys
from collections.abc import Awaitable, Callable, Coroutine
from types import TracebackType
from typing import Any, ParamSpec, Self, TypeVar

from ._claim import Claim
from ._decorators import locked_coroutine_function, locked_function
from ._durations import Duration
from ._errors import LockLost, forbid_retry
from ._io import ASYNCIO, BLOCKING, run
from ._lifecycle import CALLBACK_MAX, WORK_WAIT_MAX, BaseLock
from ._threads import spawn
from ._work import Work

P = ParamSpec("P")
T = TypeVar("T")

_current: contextvars.ContextVar["Lock | AsyncLock"] = contextvars.ContextVar("sidelock.current")


def current_lock() -> "Lock | AsyncLock":
    """The lock of the innermost decorated function that is running, for its `token` and `check`.

    Raises LookupError outside of such a function."""
    if lock := _current.get(None):
        return lock
    raise LookupError("current_lock() works only in a function that client.lock(...) decorates")


class Lock(BaseLock):
    """A lock for threads: `with` it, decorate a function with it, or call `acquire` and `release`.

    A block that is stopped by a `release` or `resign` from elsewhere raises nothing, and a decorated function then returns None.
    If a block ends with a cancellation or the timeout of a future, `on_loss` runs before the release, with the reason `released`."""

    _io = BLOCKING

    def acquire(self) -> Self:
        """Claims the lock. Raises LockError if you do not get it."""
        return self._take(self._acquire())

    def renew(self, ttl: Duration | None = None) -> Self:
        """Renews a durable lock for `ttl` from now, or for as long as before. Raises LockLost if it was lost.

        Read `token` again afterwards: it changes if the cluster was restored from a backup."""
        return run(self._renew(ttl))

    def release(self) -> None:
        """Gives the lock back. Raises LockLost if you had lost it before. Repeat it if it fails; else a repeat does nothing.

        From another thread or a signal handler, it first reports a loss with the reason `released`. A running block then keeps
        the lock until it ends, but for at most 5 seconds. Another thread waits for that.

        A call that still waits for this lock fails with the code `claim-withdrawn`."""
        run(self._give_up("released"))

    def __call__(self, function: Callable[P, T]) -> Callable[P, T]:
        """Makes each call of the function take the lock, which `current_lock()` returns there.

        If the function returns a `concurrent.futures.Future`, the call waits for it. Generators and awaitables are refused."""
        return locked_function(Lock, _current, self._request, function)

    def __enter__(self) -> Self:
        return self._take(self._enter(sys._getframe(1)))

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> bool | None:
        forbid_retry(error)
        stopped = self._is_own_stop(error)
        try:
            if self._must_report_end(error):
                self._notify(LockLost("released"))
                run(self._io.wait(self._delivered, CALLBACK_MAX))
        finally:
            run(self._exit(error is not None and not stopped))
        return stopped

    def _take(self, acquisition: Coroutine[Any, Any, T]) -> T:
        was_new = self._state == "new"
        try:
            return run(acquisition)
        except BaseException as error:
            if was_new and self._state == "held":  # a signal handler has raised just after the grant
                run(self._undo(error))
                run(self._exit(block_failed=True))
            raise

    def _report(self, lost: LockLost) -> None:
        if self._on_loss and not spawn("loss", functools.partial(self._deliver, lost)):
            with contextlib.suppress(Exception):  # must not keep other losses from being reported
                self._deliver(lost)

    def _release_later(self, work: Work) -> None:
        async def release() -> None:
            await self._io.wait(work.ended, WORK_WAIT_MAX)
            if self._work is work:
                await self._release_overdue()

        spawn("release", lambda: run(release()))


class AsyncLock(BaseLock):
    """A lock for asyncio: `async with` it, decorate a coroutine function with it, or call `acquire` and `release`.

    A loss cancels the block of `async with`, which then raises LockLost."""

    _io = ASYNCIO
    _scope: asyncio.Task[Any] | None = None
    _cancelled_scope = False
    _overdue: asyncio.Task[None] | None = None  # the loop has only a weak reference

    async def acquire(self) -> Self:
        """Claims the lock. Raises LockError if you do not get it."""
        return await self._acquire()

    async def renew(self, ttl: Duration | None = None) -> Self:
        """Renews a durable lock for `ttl` from now, or for as long as before. Raises LockLost if it was lost.

        Read `token` again afterwards: it changes if the cluster was restored from a backup."""
        return await self._renew(ttl)

    async def release(self) -> None:
        """Gives the lock back. Raises LockLost if you had lost it before. Repeat it if it fails; else a repeat does nothing.

        From another task, it first reports a loss with the reason `released`. A running block is cancelled and keeps the lock
        until it ends, but for at most 5 seconds. The call waits for that.

        A call that still waits for this lock fails with the code `claim-withdrawn`."""
        await self._give_up("released")

    def __call__(self, function: Callable[P, Awaitable[T]]) -> Callable[P, Coroutine[Any, Any, T]]:
        """Makes each call of the coroutine function take the lock, which `current_lock()` returns there.

        If the coroutine returns a task or future, the call waits for it. Generators and other awaitables are refused."""
        return locked_coroutine_function(AsyncLock, _current, self._request, function)

    async def __aenter__(self) -> Self:
        await self._enter(sys._getframe(1))
        self._scope = asyncio.current_task()
        self._cancelling = self._scope.cancelling() if self._scope else 0
        if self._claim.durable:
            self._watch()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool | None:
        forbid_retry(error)
        scope, self._scope = self._scope, None
        if self._is_parents():
            return False
        if self._claim.durable and not self._wants_report():
            self._link.keeper.forget(self._claim)
        # As asyncio.timeout does: a cancellation by somebody else stays one.
        ours = scope is not None and self._cancelled_scope and scope.uncancel() <= self._cancelling
        cause = self._reported if ours and kind is asyncio.CancelledError else error
        stopped = self._is_own_stop(cause)
        try:
            if self._must_report_end(error):
                self._notify(LockLost("released"))
                await self._io.wait(self._delivered, CALLBACK_MAX)
        finally:
            await self._exit(error is not None and not stopped)
        if not stopped and (error is None or cause is not error) and (lost := self._claim.lost or cause):
            raise lost from error
        return stopped

    def _hold(self, claim: Claim) -> None:
        self._loop = asyncio.get_running_loop()
        super()._hold(claim)

    def _wants_report(self) -> bool:
        return self._scope is not None or super()._wants_report()

    def _report(self, lost: LockLost) -> None:
        try:
            self._loop.call_soon_threadsafe(self._report_in_loop, lost)
        except RuntimeError:  # the loop is closed
            self._delivered.set()

    def _release_later(self, work: Work) -> None:
        def release() -> None:
            if self._work is work and not self._overdue:
                self._overdue = asyncio.create_task(self._release_overdue())

        # Not a task that waits: an app that closes its loop after the block would get a warning about it.
        asyncio.get_running_loop().call_later(WORK_WAIT_MAX, release)

    def _report_in_loop(self, lost: LockLost) -> None:
        if self._scope:
            self._cancelled_scope = self._scope.cancel()
        self._deliver_once(lost)

    def _deliver_once(self, lost: LockLost) -> None:
        if not self._deliverer and not self._delivered.is_set:
            self._deliver(lost)

    def _finish_report(self) -> None:
        if asyncio._get_running_loop() is not self._loop:
            if self._loop.is_running():
                super()._finish_report()
        elif self._reported:  # a wait would block the loop. The cancellation follows at the next `await`.
            try:
                self._deliver_once(self._reported)
            except Exception as error:
                self._loop.call_exception_handler({"message": "Exception in on_loss", "exception": error})
