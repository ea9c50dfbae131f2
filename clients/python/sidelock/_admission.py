"""Keeps waiting calls from using up the files of the process: each call that waits at a sidecar occupies a connection.

A call passes two queues, which are empty until many calls wait. The first holds it behind other calls for the same locks, so
that the waiters of one lock leave room for other locks. The second bounds the total.
"""

import os
import sys
import threading
from collections import OrderedDict
from collections.abc import Hashable

from ._latch import Latch
from ._log import warn_rarely

if sys.platform != "win32":
    import resource

CROWD_MAX = 512  # calls at sidecars, from which on calls for the same locks queue, even if files are left
FILES_IF_UNKNOWN = 8192


def files_max() -> int:
    if sys.platform != "win32" and (soft := resource.getrlimit(resource.RLIMIT_NOFILE)[0]) != resource.RLIM_INFINITY:
        return soft
    return FILES_IF_UNKNOWN


class Ticket:
    """One call. Without `locks`, it skips the first queue. If it is urgent, it skips both, and is only counted."""

    def __init__(self, locks: Hashable = None, is_urgent: bool = False) -> None:
        self.locks, self.is_urgent, self.admitted = None if is_urgent else locks, is_urgent, Latch()


class _LockQueue:
    def __init__(self) -> None:
        self.queued: OrderedDict[Ticket, None] = OrderedDict()
        self.passed: set[Ticket] = set()


class Admission:
    def __init__(self) -> None:
        self._mutex = threading.RLock()  # reentrant, because a signal handler may release a lock
        self._by_locks: dict[Hashable, _LockQueue] = {}
        self._ready: OrderedDict[Ticket, None] = OrderedDict()  # the second queue
        self._admitted: set[Ticket] = set()

    def enter(self, ticket: Ticket) -> None:
        """Sets `ticket.admitted`, now or later."""
        with self._mutex:
            if ticket.is_urgent:
                return self._admit(ticket)
            if ticket.locks is None:
                self._ready[ticket] = None
            else:
                queue = self._by_locks.setdefault(ticket.locks, _LockQueue())
                queue.queued[ticket] = None
                self._advance(queue, passed_min=1)
            self._admit_ready()
        if ticket in self._ready:
            warn_rarely("sidelock: calls wait inside this process, because its limit on open files is %d (ulimit -n)", files_max())

    def leave(self, ticket: Ticket) -> None:
        """For a ticket in any state."""
        with self._mutex:
            self._admitted.discard(ticket)
            self._ready.pop(ticket, None)
            if queue := self._by_locks.get(ticket.locks):
                passed_before = len(queue.passed)
                queue.queued.pop(ticket, None)
                queue.passed.discard(ticket)
                self._advance(queue, passed_min=passed_before)
                if not queue.passed:
                    self._by_locks.pop(ticket.locks, None)
            self._admit_ready()

    def _advance(self, queue: _LockQueue, passed_min: int) -> None:
        while queue.queued and (len(queue.passed) < passed_min or not self._is_crowded()):
            ticket, _ = queue.queued.popitem(last=False)
            queue.passed.add(ticket)
            self._ready[ticket] = None

    def _is_crowded(self) -> bool:
        return len(self._admitted) + len(self._ready) >= min(files_max() // 2, CROWD_MAX)

    def _admit_ready(self) -> None:
        while self._ready and len(self._admitted) < files_max() * 3 // 4:
            try:
                self._admit(self._ready.popitem(last=False)[0])
            except KeyError:  # a signal handler was faster
                return

    def _admit(self, ticket: Ticket) -> None:
        self._admitted.add(ticket)
        ticket.admitted.set()


_by_process: dict[int, Admission] = {}


def admission_of_process() -> Admission:
    return _by_process.setdefault(os.getpid(), Admission())
