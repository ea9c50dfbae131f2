"""Deletes claims for which no caller waits any more."""

import math

from ._clock import monotonic
from ._durations import ANSWER_MAX, RETRY
from ._errors import LockError
from ._io import BLOCKING, IO, run
from ._pool import Pool
from ._threads import Alarm

# Seconds.
CALLER_WAIT = 0.25
PATIENCE = 600.0
PAUSE_MAX = 1.0


class Cleanup:
    def __init__(self, pool: Pool) -> None:
        self._pool = pool
        self._pending: dict[tuple[str, str], float] = {}  # since when, by path and headers
        self._alarm = Alarm("cleanup", self._retry)

    async def delete(self, io: IO, path: str, headers: str = "") -> None:
        """Tries briefly, so that the caller usually finds the lock free afterwards, and goes on in the background."""
        done = False
        try:
            done = await self._try(io, path, headers, CALLER_WAIT)
        finally:
            if not done:
                self.delete_later(path, headers)

    def delete_later(self, path: str, headers: str = "") -> None:
        self._pending[path, headers] = monotonic()
        self._alarm.set(0)

    def flush(self) -> None:
        """A last attempt, when the process exits."""
        for path, headers in self._pending.copy():
            if not run(self._try(BLOCKING, path, headers, PAUSE_MAX)):
                return

    def _retry(self) -> float:
        for (path, headers), since in self._pending.copy().items():
            if monotonic() - since > PATIENCE or run(self._try(BLOCKING, path, headers, ANSWER_MAX)):
                del self._pending[path, headers]
        now = monotonic()
        return now + min((min(RETRY + now - since, PAUSE_MAX) for since in self._pending.copy().values()), default=math.inf)

    async def _try(self, io: IO, path: str, headers: str, timeout: float) -> bool:
        try:
            await self._pool.delete(io, path, headers, timeout)
        except LockError as error:
            return not error.retryable
        return True
