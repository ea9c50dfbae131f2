"""Waits for an event by polling."""

import time

WAIT_SECONDS = 60.0  # only a test that fails waits for so long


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
