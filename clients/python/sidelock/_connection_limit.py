"""Limits the connections of the requests that come in bursts. No such request waits for a lock, so slots are soon free."""

import asyncio
import sys
import threading
import weakref
from collections import OrderedDict
from typing import Literal

from ._clock import monotonic
from ._errors import no_answer
from ._io import IO
from ._latch import Latch

if sys.platform != "win32":
    import resource

Kind = Literal["claim", "deadline", "release"]

CONNECTIONS_MAX: dict[Kind, int] = {"claim": 256, "deadline": 256, "release": 1024}
FILES_DIVISOR = 4  # each kind leaves the other files to the app and to the other kinds


class _Queue:
    def __init__(self, kind: Kind) -> None:
        self._kind = kind
        self._mutex = threading.RLock()  # reentrant, because a signal handler may release a lock
        self._running: set[Latch] = set()
        self._queued: OrderedDict[Latch, None] = OrderedDict()
        self.answered_at = 0.0

    def enter(self, slot: Latch) -> None:
        """Sets `slot`, now or later."""
        with self._mutex:
            self._queued[slot] = None
            self._advance()

    def leave(self, slot: Latch) -> None:
        """For a slot in any state."""
        with self._mutex:
            self._running.discard(slot)
            self._queued.pop(slot, None)
            self._advance()

    def _advance(self) -> None:
        while self._queued and (not self._running or len(self._running) < connections_max(self._kind)):
            try:
                slot, _ = self._queued.popitem(last=False)
            except KeyError:  # a signal handler was faster
                return
            self._running.add(slot)
            slot.set()


class ConnectionLimit:
    """Threads share one queue for each kind. Each event loop has its own, so that a blocked loop holds nobody else up."""

    def __init__(self, url: str) -> None:
        self.url = url
        self.queued: set[Latch] = set()
        self._of_threads: dict[Kind, _Queue] = {}
        self._of_loops: weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, dict[Kind, _Queue]] = weakref.WeakKeyDictionary()

    def take(self, kind: Kind, io: IO, timeout: float) -> "Slot":
        queues = self._of_threads if io.blocks else self._of_loops.setdefault(asyncio.get_running_loop(), {})
        return Slot(self, queues.get(kind) or queues.setdefault(kind, _Queue(kind)), io, timeout)


class Slot:
    """`async with` waits for the slot, and returns what is left of the timeout. Only a silent sidecar uses that time up."""

    def __init__(self, limit: ConnectionLimit, queue: _Queue, io: IO, timeout: float) -> None:
        self._limit, self._queue, self._io, self._timeout, self._begun = limit, queue, io, timeout, Latch()

    async def __aenter__(self) -> float:
        try:
            self._queue.enter(self._begun)
            return self._timeout if self._begun.is_set else await self._wait()
        except BaseException:
            self._queue.leave(self._begun)
            raise

    async def __aexit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        if error is None or getattr(error, "trace_id", None):  # a refusal is a response, too
            self._queue.answered_at = monotonic()
        self._queue.leave(self._begun)

    async def _wait(self) -> float:
        entered = monotonic()
        try:
            self._limit.queued.add(self._begun)
            while (left := max(entered, self._queue.answered_at) + self._timeout - monotonic()) > 0:
                if self._begun.is_set:
                    return left
                await self._io.wait(self._begun, left)
        finally:
            self._limit.queued.discard(self._begun)
        raise no_answer(self._limit.url, TimeoutError("earlier requests have got no response"))


def connections_max(kind: Kind) -> int:
    return min(CONNECTIONS_MAX[kind], _files_max() // FILES_DIVISOR)


def _files_max() -> int:
    if sys.platform != "win32" and (soft := resource.getrlimit(resource.RLIMIT_NOFILE)[0]) != resource.RLIM_INFINITY:
        return soft
    return sys.maxsize
