"""A thread of the operating system for apps under gevent, where all other threads of this package are greenlets."""

import contextlib
import math
import sys
import time
from collections.abc import Callable

from ._durations import RETRY


class NativeAlarm:
    """Calls `work`, which returns the time of its next call, also while a greenlet of the app does not yield.

    `work` must not use a lock or a socket of the app's greenlets."""

    def __init__(self, work: Callable[[], float]) -> None:
        self._work = work
        self._wake: Callable[[], None] | None = None

    def wake(self) -> None:
        """Makes a call happen soon. Does nothing without gevent."""
        with contextlib.suppress(RuntimeError):  # the thread is already awake, or cannot start at exit
            if self._wake:
                self._wake()
            elif (monkey := sys.modules.get("gevent.monkey")) and monkey.is_module_patched("threading"):
                start, new_lock = monkey.get_original("_thread", ["start_new_thread", "allocate_lock"])
                woken = new_lock()
                start(self._run, (woken.acquire, monkey.get_original("time", "sleep")))
                self._wake = woken.release

    def _run(self, await_wake: Callable[[bool, float], bool], sleep: Callable[[float], None]) -> None:
        while True:
            sleep(RETRY)  # else each lock would cost a switch of threads
            due = self._work()
            await_wake(True, -1 if due == math.inf else max(due - time.monotonic(), 0))
