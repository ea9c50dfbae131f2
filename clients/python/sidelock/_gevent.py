"""A thread of the operating system for apps under gevent, where all other threads of this package are greenlets."""

import contextlib
import math
import sys
from collections.abc import Callable
from typing import Any

from ._clock import monotonic
from ._durations import RETRY

LINGER = 1.0  # seconds for which the thread waits for more work


class NativeAlarm:
    """Calls `work`, which returns the time of its next call, also while a greenlet of the app does not yield. Infinity ends
    the thread.

    `work` must not use a lock or a socket of the app's greenlets."""

    def __init__(self, work: Callable[[], float]) -> None:
        self._work = work
        self._thread: _NativeThread | None = None

    def wake(self) -> None:
        """Makes a call happen soon. Does nothing without gevent."""
        if not self._thread and (monkey := sys.modules.get("gevent.monkey")) and monkey.is_module_patched("threading"):
            self._thread = _NativeThread(self._work, monkey.get_original)
        if self._thread:
            self._thread.wake()


class _NativeThread:
    def __init__(self, work: Callable[[], float], original: Callable[[str, str], Any]) -> None:
        self._work, self._start, self._sleep = work, original("_thread", "start_new_thread"), original("time", "sleep")
        # `_asleep` is unlocked while a wake is pending, and `_running` is locked while the thread exists.
        self._asleep, self._running = (original("_thread", "allocate_lock")() for _ in range(2))

    def wake(self) -> None:
        with contextlib.suppress(RuntimeError):  # a wake is pending
            self._asleep.release()
        if self._running.acquire(False):
            try:
                self._start(self._run, ())
            except RuntimeError:  # at exit
                self._running.release()

    def _run(self) -> None:
        while True:
            self._sleep(RETRY)  # else each lock would cost a switch of threads
            if (due := self._work()) < math.inf:
                self._asleep.acquire(True, max(due - monotonic(), 0))
            elif not self._asleep.acquire(True, LINGER):
                self._running.release()
                if self._asleep.locked() or not self._running.acquire(False):  # else a wake has just missed this thread
                    return
