"""Lock objects without a server, for mocks of a client."""

import asyncio
import math
from collections.abc import Callable, Mapping
from types import FrameType
from typing import Self

from ._claim import Claim
from ._durations import Duration
from ._errors import LockLost
from ._lifecycle import BaseLock, Request
from ._lock import AsyncLock, Lock
from ._sidecar import Sidecar
from ._wait import Wait


class _Fake(BaseLock):
    def __init__(self, tokens: Mapping[str, int], on_loss: Callable[[LockLost], object] | None = None) -> None:
        """`tokens` has the fencing token of each lock, by name."""
        super().__init__(Request(lambda: Sidecar("unix:/dev/null", None), {}, on_loss))
        claim = Claim("fake", durable=False)
        claim.tokens, claim.deadline = dict(tokens), math.inf
        self._begin()
        BaseLock._hold(self, claim)
        self._awaits_block = True

    def lose(self) -> None:
        """Reports a loss with the reason `broken`, and returns when `on_loss` has run."""
        self._link.keeper.lose(self._claim, "broken")
        self._finish_report()

    async def _acquire(self, block_caller: FrameType | None = None, wait: Wait | None = None) -> Self:
        return self

    async def _renew(self, ttl: Duration | None) -> Self:
        self.check()
        return self

    async def _delete(self) -> None:
        self._state, self._claim.released = "over", True


class FakeLock(_Fake, Lock):
    """A `Lock` that is held until its release or `lose`."""


class FakeAsyncLock(_Fake, AsyncLock):
    """An `AsyncLock` that is held until its release or `lose`."""

    async def __aenter__(self) -> Self:
        self._loop = asyncio.get_running_loop()
        return await super().__aenter__()

    def _report(self, lost: LockLost) -> None:
        if self._scope:
            super()._report(lost)
        else:
            self._deliver(lost)

    def _finish_report(self) -> None:
        if self._scope:
            super()._finish_report()
