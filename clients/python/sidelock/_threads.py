"""Background threads. Under gevent they are greenlets."""

import _thread
import contextvars
import math
import os
import sys
import threading
from collections.abc import Callable

from ._clock import monotonic
from ._log import warn_rarely


def warn_if_disabled() -> None:
    """Before 2.0.27, uWSGI by default lets threads start, but keeps the interpreter lock from them between requests."""
    if not getattr(sys.modules.get("uwsgi"), "has_threads", True):
        warn_rarely("sidelock: start uWSGI with --enable-threads: without it, locks can expire and new workers can hang")


def spawn(name: str, work: Callable[[], object]) -> bool:
    """Starts a daemon thread. Returns False if none can start, as during interpreter shutdown.

    The thread outlives its caller, and so gets none of its context, which Python 3.14 and newer may pass on."""
    if sys.is_finalizing():
        return False
    try:
        if "gevent.monkey" in sys.modules:
            # A greenlet lives on in a fork, where a Thread would end with a KeyError.
            _thread.start_new_thread(contextvars.Context().run, (work,))
        else:
            threading.Thread(target=contextvars.Context().run, args=[work], name=f"sidelock-{name}", daemon=True).start()
    except RuntimeError:
        return False
    return True


class Alarm:
    """Calls `work` at a time of `monotonic()`. `work` returns its next time, or infinity, which ends the thread."""

    def __init__(self, name: str, work: Callable[[], float]) -> None:
        self._name, self._work, self._process = name, work, os.getpid()
        self._changed = threading.Condition()
        self._due = math.inf
        self._thread: object | None = None

    def set(self, due: float) -> None:
        """Makes the next call happen by `due`."""
        with self._changed:
            if due < self._due:
                self._due = due
                self._changed.notify()
            if self._thread:
                return
            # If a signal interrupts the start, the thread may or may not exist. It runs only if it finds its ticket.
            ticket = object()
            if spawn(self._name, lambda: self._run(ticket)):
                self._thread = ticket

    def cancel(self) -> None:
        """Drops the planned call, which ends the thread. A call that runs can still plan another one."""
        with self._changed:
            self._due = math.inf
            self._changed.notify()

    def hurry(self) -> None:
        """Makes a planned call happen now."""
        if self._thread:
            self.set(0)

    def catch_up(self) -> None:
        """Does overdue work in the caller if no thread could start."""
        if (not self._thread or sys.is_finalizing()) and self._due <= monotonic():
            self._due = self._work()

    def _run(self, ticket: object) -> None:
        due = math.inf
        while self._wait(ticket, due):
            due = self._work()

    def _wait(self, ticket: object, due: float) -> bool:
        with self._changed:
            if self._thread is not ticket:
                return False
            self._due = min(self._due, due)
            while 0 < (left := self._due - monotonic()) < math.inf:
                self._changed.wait(left)
            if self._due == math.inf:
                self._thread = None
                return False
            self._due = math.inf
            return self._process == os.getpid()  # greenlets live on in a fork
