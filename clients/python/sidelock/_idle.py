"""Decides when the stream to a sidecar, and the threads around it, can end."""

import math
import threading
from collections.abc import Callable

from ._clock import monotonic
from ._threads import Alarm

IDLE_MAX = 10.0  # seconds


class IdleWatch:
    """Calls `close` when no claim has needed the stream for a while. The sidecar takes the end of a stream for the death of
    its process, so a claim needs it from before its request until after its release."""

    def __init__(self, close: Callable[[], None]) -> None:
        self._close = close
        self._mutex = threading.RLock()  # reentrant, because a signal handler may take a lock
        self._claim_ids: set[str] = set()
        self._used_at = self._needed_until = 0.0
        self._alarm = Alarm("idle", self._close_if_idle)

    def start(self) -> None:
        """Call this when a stream has been opened."""
        self._alarm.set(monotonic() + IDLE_MAX)

    def pin(self, claim_id: str) -> None:
        """Waits for a `close` that has begun, so the caller finds the stream either closed or safe."""
        with self._mutex:
            self._claim_ids.add(claim_id)

    def unpin(self, claim_id: str) -> None:
        self._used_at = monotonic()
        self._claim_ids.discard(claim_id)

    def keep_for(self, seconds: float) -> None:
        with self._mutex:
            self._needed_until = max(self._needed_until, monotonic() + seconds)

    def close_if_unused(self) -> bool:
        with self._mutex:
            if self._claim_ids or monotonic() < self._needed_until:
                return False
            self._alarm.cancel()
            self._close()
            return True

    def _close_if_idle(self) -> float:
        now = monotonic()
        if now < (due := self._used_at + IDLE_MAX):
            return due
        return math.inf if self.close_if_unused() else now + IDLE_MAX
