"""Leader election: the holder of a lock leads."""

import contextlib
import threading
from collections.abc import AsyncGenerator, Callable, Generator
from typing import Generic, TypeVar, Unpack

from ._durations import FOREVER
from ._errors import LockError, LockLost
from ._io import ASYNCIO, BLOCKING, run
from ._lifecycle import BaseLock
from ._lock import AsyncLock, Lock
from ._options import CampaignOptions
from ._reads import Holder, LeaderChanges, read
from ._sidecar import Sidecar
from ._wait import Wait

L = TypeVar("L", bound=BaseLock)


class _Candidacy(Generic[L]):
    """One campaign, and the lead that follows it."""

    def __init__(self, lock: L) -> None:
        lock._request = lock._request._replace(candidate=True)
        self.lock, self._wait = lock, Wait(lock._io)

    def is_active(self) -> bool:
        return self.lock._is_in_use() if self._wait.decided.is_set else not self.lock._is_parents()

    async def stand(self) -> L:
        try:
            return await self.lock._acquire_for_block(self._wait)
        finally:
            self._wait.decided.set()  # also if a signal handler raises before the acquisition begins

    async def resign(self) -> None:
        lock = self.lock
        if lock._is_parents():
            return
        await self._wait.withdraw(LockError("campaign-withdrawn", "the candidate has resigned while it waited"))
        with contextlib.suppress(LockLost):
            await lock._give_up("resigned")


class _Election(Generic[L]):
    def __init__(self, sidecar: Callable[[], Sidecar], name: str, lock: Callable[..., L]) -> None:
        self._sidecar, self._name, self._lock = sidecar, name, lock
        self._mutex = threading.RLock()  # reentrant, because a signal handler may campaign
        self._candidacy: _Candidacy[L] | None = None

    def __repr__(self) -> str:
        return f"<sidelock.{type(self).__name__} {self._name!r}>"

    def _register(self, value: str, options: CampaignOptions) -> _Candidacy[L]:
        candidacy = _Candidacy(self._lock(self._name, **{"wait": FOREVER, "value": value, **options}))
        with self._mutex:
            if self._candidacy and self._candidacy.is_active():
                raise RuntimeError(f"this candidate already leads {self._name!r}, or waits to: resign first")
            self._candidacy = candidacy
        return candidacy


class Election(_Election[Lock]):
    """One candidate or observer, for threads."""

    def campaign(self, value: str, **options: Unpack[CampaignOptions]) -> Lock:
        """Waits until you lead, and publishes `value`, such as your address. Takes the options of `lock`, such as `priority`.

        You lead until `resign`, the end of `with` on the result, or its loss."""
        candidacy = self._register(value, options)
        return candidacy.lock._take(candidacy.stand())

    def resign(self) -> None:
        """Lets the next candidate lead. A campaign that waits fails with the code `campaign-withdrawn`.

        In a `with` block, or from another thread or a signal handler, it first reports a loss with the reason `resigned`.
        A running block keeps the lead until it ends, but for at most 5 seconds. Another thread waits for that."""
        if self._candidacy:
            run(self._candidacy.resign())

    def leader(self) -> Holder | None:
        """Who leads now. The read is linearizable."""
        state = run(read(BLOCKING, self._sidecar(), self._name))
        return state.holders[0] if state.holders else None

    def observe(self) -> Generator[Holder | None, None, None]:
        """Yields the leader, or None, now and after each change. Goes on after a restart of the sidecar."""
        with contextlib.closing(LeaderChanges(BLOCKING, self._sidecar(), self._name)) as changes:
            while True:
                yield run(changes.next())


class AsyncElection(_Election[AsyncLock]):
    """One candidate or observer, for asyncio."""

    async def campaign(self, value: str, **options: Unpack[CampaignOptions]) -> AsyncLock:
        """Waits until you lead, and publishes `value`, such as your address. Takes the options of `lock`, such as `priority`.

        You lead until `resign`, the end of `async with` on the result, or its loss."""
        return await self._register(value, options).stand()

    async def resign(self) -> None:
        """Lets the next candidate lead. A campaign that waits fails with the code `campaign-withdrawn`.

        In an `async with` block, or from another task, it first reports a loss with the reason `resigned`. A running block is
        cancelled and keeps the lead until it ends, but for at most 5 seconds. Another task waits for that."""
        if self._candidacy:
            await self._candidacy.resign()

    async def leader(self) -> Holder | None:
        """Who leads now. The read is linearizable."""
        state = await read(ASYNCIO, self._sidecar(), self._name)
        return state.holders[0] if state.holders else None

    async def observe(self) -> AsyncGenerator[Holder | None, None]:
        """Yields the leader, or None, now and after each change. Goes on after a restart of the sidecar."""
        with contextlib.closing(LeaderChanges(ASYNCIO, self._sidecar(), self._name)) as changes:
            while True:
                yield await changes.next()
