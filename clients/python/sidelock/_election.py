"""Leader election: the holder of a lock leads."""

import contextlib
from collections.abc import AsyncGenerator, Callable, Generator
from typing import Any, Generic, TypeVar

from ._durations import FOREVER
from ._errors import LockLost
from ._io import ASYNCIO, BLOCKING, run
from ._lifecycle import BaseLock
from ._lock import AsyncLock, Lock
from ._reads import Holder, LeaderChanges, read
from ._sidecar import Sidecar

L = TypeVar("L", bound=BaseLock)


class _Election(Generic[L]):
    def __init__(self, sidecar: Sidecar, name: str, lock: Callable[..., L]) -> None:
        self._sidecar, self._name, self._lock = sidecar, name, lock
        self._term: L | None = None

    def _candidate(self, value: str, options: dict[str, Any]) -> L:
        if self._term and self._term._is_held():
            raise RuntimeError(f"this candidate already leads {self._name!r}: resign first")
        return self._lock(self._name, **{"wait": FOREVER, "value": value, **options})


class Election(_Election[Lock]):
    """One candidate or observer, for threads."""

    def campaign(self, value: str, **options: Any) -> Lock:
        """Waits until you lead, and publishes `value`, such as your address. Takes the options of `lock`.

        You lead until `resign`, the end of `with` on the result, or its loss."""
        lock = self._candidate(value, options)
        self._term = lock._take(lock._acquire_for_block())
        return lock

    def resign(self) -> None:
        """Lets the next candidate lead. Does nothing if you do not lead."""
        if self._term:
            with contextlib.suppress(LockLost):
                self._term.release()

    def leader(self) -> Holder | None:
        """Who leads now. The read is linearizable."""
        state = run(read(BLOCKING, self._sidecar, self._name))
        return state.holders[0] if state.holders else None

    def observe(self) -> Generator[Holder | None, None, None]:
        """Yields the leader, or None, now and after each change. Goes on after a restart of the sidecar."""
        with contextlib.closing(LeaderChanges(BLOCKING, self._sidecar, self._name)) as changes:
            while True:
                yield run(changes.next())


class AsyncElection(_Election[AsyncLock]):
    """One candidate or observer, for asyncio."""

    async def campaign(self, value: str, **options: Any) -> AsyncLock:
        """Waits until you lead, and publishes `value`, such as your address. Takes the options of `lock`.

        You lead until `resign`, the end of `async with` on the result, or its loss."""
        lock = self._candidate(value, options)
        self._term = await lock._acquire_for_block()
        return lock

    async def resign(self) -> None:
        """Lets the next candidate lead. Does nothing if you do not lead."""
        if self._term:
            with contextlib.suppress(LockLost):
                await self._term.release()

    async def leader(self) -> Holder | None:
        """Who leads now. The read is linearizable."""
        state = await read(ASYNCIO, self._sidecar, self._name)
        return state.holders[0] if state.holders else None

    async def observe(self) -> AsyncGenerator[Holder | None, None]:
        """Yields the leader, or None, now and after each change. Goes on after a restart of the sidecar."""
        with contextlib.closing(LeaderChanges(ASYNCIO, self._sidecar, self._name)) as changes:
            while True:
                yield await changes.next()
