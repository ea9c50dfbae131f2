"""Waits for an event, with a deadline."""

import queue
import threading
import time
from typing import IO

WAIT_SECONDS = 60.0  # only a test that fails waits for so long
DECISION_GRACE = 0.1  # seconds; the longest time by which a sidecar delays a timeout to wait for the cluster (rule H1)


class Failed(AssertionError):
    """A step has failed, and the message says enough without a traceback."""


def wait_for(what, observe, accept=bool, *, seconds=WAIT_SECONDS, pause=0.05, pause_max=None):
    """Repeats an observation until it is accepted, and returns it. With `pause_max`, the pause doubles up to that."""
    deadline = time.monotonic() + seconds
    while not accept(seen := observe()):
        if time.monotonic() > deadline:
            raise Failed(f"waited {seconds:.0f} s for {what}; last seen: {seen!r:.4000}")
        time.sleep(pause)
        pause = min(2 * pause, pause_max or pause)
    return seen


def eventually(observe, accept=bool, **timing):
    """For suites that report the line of a failure, so that the event needs no name."""
    return wait_for("a change", observe, accept, **timing)


def join_all(*threads: threading.Thread, seconds: float = 3 * WAIT_SECONDS) -> None:
    """The threads should be daemons, or one that hangs keeps the failed test from exiting."""
    deadline = time.monotonic() + seconds
    for thread in threads:
        thread.join(max(0.0, deadline - time.monotonic()))
        if thread.is_alive():
            raise Failed(f"waited {seconds:.0f} s for the end of {thread.name}")


def read_line(what: str, pipe: IO[str], seconds: float = WAIT_SECONDS) -> str:
    """Returns "" at the end of the pipe. After a failure, kill the writer before closing the pipe."""
    lines: queue.Queue[str] = queue.Queue()
    # `select` would miss a line that is already in the buffer, and accept half of one.
    threading.Thread(target=lambda: lines.put(pipe.readline()), daemon=True).start()
    try:
        return lines.get(timeout=seconds)
    except queue.Empty:
        raise Failed(f"waited {seconds:.0f} s for {what}") from None
