"""An event for which threads and event loops can wait."""

from collections.abc import Callable


class Latch:
    """Takes no mutex, so a signal handler may use it at any time, and it costs little while nobody waits."""

    def __init__(self) -> None:
        self.is_set = False
        self._waiters: list[Callable[[], object]] = []

    def set(self) -> None:
        self.is_set = True
        while self._waiters:
            try:
                wake = self._waiters.pop()
            except IndexError:  # another thread was faster
                return
            wake()

    def when_set(self, wake: Callable[[], object]) -> None:
        """Calls `wake` once, in any thread."""
        self._waiters.append(wake)
        if self.is_set:
            self.set()
