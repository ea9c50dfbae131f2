"""The work under a lock: who does it, and when it ends."""

import contextvars
import threading
from types import FrameType

from ._caller import current_actor
from ._latch import Latch
from ._owners import may_move

_enclosing: contextvars.ContextVar[tuple["Work", ...]] = contextvars.ContextVar("sidelock.work", default=())


class Work:
    """The body of a `with` statement, which begins in the current thread or task. `caller` has called `__enter__`."""

    def __init__(self, caller: FrameType) -> None:
        self.ended = Latch()
        self._actor, self._thread, self._may_move = current_actor(), threading.get_ident(), may_move(caller)
        self.include_caller()

    def include_caller(self) -> None:
        """Makes the current context, and the tasks that inherit it, a part of the work."""
        _enclosing.set((*(work for work in _enclosing.get() if not work.ended.is_set), self))

    def is_done_by_caller(self) -> bool:
        return self._actor is current_actor() and (not self._may_move or self in _enclosing.get())

    def may_wait_for_caller(self, caller_blocks: bool) -> bool:
        """Whether a caller that waits for the end of the work risks a deadlock."""
        return self._may_move or self in _enclosing.get() or (caller_blocks and self._thread == threading.get_ident())
