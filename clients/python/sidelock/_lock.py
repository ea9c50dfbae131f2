"""The lock objects for threads and for asyncio: blocks, decorators, and how each reports a loss."""

import asyncio
import contextlib
import functools
import inspect
import sys
from collections.abc import Awaitable, Callable, Coroutine
from types import TracebackType
from typing import Any, ParamSpec, Self, TypeVar

from ._claim import Claim
from ._durations import Duration
from ._errors import LockLost
from ._io import ASYNCIO, BLOCKING, run
from ._lifecycle import BaseLock
from ._threads import spawn

P = ParamSpec("P")
T = TypeVar("T")


class Lock(BaseLock):
    """A lock for threads: `with` it, decorate a function with it, or call `acquire` and `release`."""

    _io = BLOCKING

    def acquire(self) -> Self:
        """Claims the lock. Raises LockError if you do not get it."""
        return self._take(self._acquire())

    def renew(self, ttl: Duration | None = None) -> Self:
        """Renews a durable lock for `ttl` from now, or for as long as before. Raises LockLost if it was lost.

        Read `token` again afterwards: it changes if the cluster was restored from a backup."""
        return run(self._renew(ttl))

    def release(self) -> None:
        """Gives the lock back. Raises LockLost if you had lost it before. Repeat it if it fails; else a repeat does nothing."""
        run(self._release())

    def __call__(self, function: Callable[P, T]) -> Callable[P, T]:
        """Makes each call of the function take the lock."""
        if inspect.iscoroutinefunction(function) or inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise TypeError(f"the body of {function!r} would run after the release: use AsyncClient, or `with` inside it")

        @functools.wraps(function)
        def locked(*args: P.args, **kwargs: P.kwargs) -> T:
            with Lock(self._request):
                return function(*args, **kwargs)

        return locked

    def __enter__(self) -> Self:
        return self._take(self._enter(sys._getframe(1)))

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        run(self._exit(error is not None))

    def _take(self, acquisition: Coroutine[Any, Any, T]) -> T:
        was_new = self._state == "new"
        try:
            return run(acquisition)
        except BaseException as error:
            if was_new and self._state == "held":  # a signal handler has raised just after the grant
                run(self._undo(error))
            raise

    def _report(self, lost: LockLost) -> None:
        if self._on_loss and not spawn("loss", functools.partial(self._on_loss, lost)):
            with contextlib.suppress(Exception):  # must not keep other losses from being reported
                self._on_loss(lost)


class AsyncLock(BaseLock):
    """A lock for asyncio: `async with` it, decorate a coroutine function with it, or call `acquire` and `release`.

    A loss cancels the block of `async with`, which then raises LockLost."""

    _io = ASYNCIO
    _scope: asyncio.Task[Any] | None = None
    _cancelled_scope = False

    async def acquire(self) -> Self:
        """Claims the lock. Raises LockError if you do not get it."""
        return await self._acquire()

    async def renew(self, ttl: Duration | None = None) -> Self:
        """Renews a durable lock for `ttl` from now, or for as long as before. Raises LockLost if it was lost.

        Read `token` again afterwards: it changes if the cluster was restored from a backup."""
        return await self._renew(ttl)

    async def release(self) -> None:
        """Gives the lock back. Raises LockLost if you had lost it before. Repeat it if it fails; else a repeat does nothing."""
        await self._release()

    def __call__(self, function: Callable[P, Awaitable[T]]) -> Callable[P, Coroutine[Any, Any, T]]:
        """Makes each call of the coroutine function take the lock."""

        @functools.wraps(function)
        async def locked(*args: P.args, **kwargs: P.kwargs) -> T:
            async with AsyncLock(self._request):
                return await function(*args, **kwargs)

        return locked

    async def __aenter__(self) -> Self:
        await self._enter(sys._getframe(1))
        self._scope = asyncio.current_task()
        self._cancelling = self._scope.cancelling() if self._scope else 0
        if self._claim.durable:
            self._watch()
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        scope, self._scope = self._scope, None
        if self._is_parents():
            return
        if self._claim.durable and not self._wants_report():
            self._link.keeper.forget(self._claim)
        # As asyncio.timeout does: a cancellation by somebody else stays one.
        ours = scope is not None and self._cancelled_scope and scope.uncancel() <= self._cancelling
        await self._exit(error is not None)
        if self._claim.lost and (error is None or (ours and kind is asyncio.CancelledError)):
            raise self._claim.lost from error

    def _hold(self, claim: Claim) -> None:
        self._loop = asyncio.get_running_loop()
        super()._hold(claim)

    def _wants_report(self) -> bool:
        return self._scope is not None or super()._wants_report()

    def _report(self, lost: LockLost) -> None:
        with contextlib.suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self._report_in_loop, lost)

    def _report_in_loop(self, lost: LockLost) -> None:
        if self._scope:
            self._cancelled_scope = self._scope.cancel()
        if self._on_loss:
            self._on_loss(lost)
