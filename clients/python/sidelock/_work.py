"""The work under a lock: who does it, and when it ends."""

import asyncio
import contextvars
import threading
import traceback
from types import FrameType

from ._caller import current_actor
from ._latch import Latch
from ._owners import may_move

_enclosing: contextvars.ContextVar[tuple["Work", ...]] = contextvars.ContextVar("sidelock.work", default=())


class Work:
    """The body of a `with` statement, which begins in the current thread or task. `caller` has called `__enter__`."""

    def __init__(self, caller: FrameType) -> None:
        self.ended = Latch()
        self._actor, self._thread, self._may_move = current_actor(), threading.current_thread(), may_move(caller)
        _enclosing.set((*(work for work in _enclosing.get() if not work.ended.is_set), self))

    def is_done_by_caller(self) -> bool:
        return self._actor is current_actor() and (not self._may_move or self in _enclosing.get())

    def is_held_up_by_caller(self, caller_blocks: bool) -> bool:
        """Whether the work cannot go on while the caller waits."""
        return self.is_done_by_caller() or (caller_blocks and self._thread is threading.current_thread())


def gave_up_waiting(error: BaseException) -> bool:
    """Whether a cancellation or timeout has ended the wait for a future. The timeout of a socket leaves no work behind."""
    if not isinstance(error, TimeoutError) or not error.__traceback__:
        return isinstance(error, asyncio.CancelledError)
    *_, (frame, _) = traceback.walk_tb(error.__traceback__)
    return str(frame.f_globals.get("__name__")).startswith(("asyncio.", "concurrent.futures."))
