"""The wait for a lock, which others can end."""

import threading

from ._errors import LockError
from ._io import BLOCKING, IO, Interruptible
from ._latch import Latch


class Wait:
    """The caller sends its requests through `io`, and sets `decided` when it has the lock or has given its claim back."""

    def __init__(self, io: IO) -> None:
        self.io, self.decided = Interruptible(io), Latch()
        self._plain_io, self._thread = io, threading.get_ident()

    async def withdraw(self, error: LockError) -> None:
        """Makes the caller fail with `error`, unless it has just got the lock."""
        if not self.decided.is_set:
            self.io.interrupt(error)
            if self._plain_io is not BLOCKING or self._thread != threading.get_ident():  # else this is a signal handler
                await self._plain_io.wait(self.decided)
