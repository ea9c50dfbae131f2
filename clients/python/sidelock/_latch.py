"""An event for which threads and event loops can wait."""

import concurrent.futures


class Latch:
    """Takes no mutex, so a signal handler may use it at any time, and it costs little while nobody waits."""

    def __init__(self) -> None:
        self.is_set = False
        self._waiters: list[concurrent.futures.Future[None]] = []

    def set(self) -> None:
        self.is_set = True
        while self._waiters:
            try:
                waiter = self._waiters.pop()
            except IndexError:  # another thread was faster
                return
            if waiter.set_running_or_notify_cancel():
                waiter.set_result(None)

    def future(self) -> concurrent.futures.Future[None]:
        """A future for one waiter, which may cancel it."""
        waiter: concurrent.futures.Future[None] = concurrent.futures.Future()
        self._waiters.append(waiter)
        if self.is_set:
            self.set()
        return waiter
