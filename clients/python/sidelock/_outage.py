"""Which errors a waiting call rides through, and how long it pauses between its attempts."""

import math
import random

from ._clock import monotonic
from ._errors import LockError, LockLost
from ._log import warn_rarely

# After these refusals, the request has left no session claim behind.
FINAL_CODES = frozenset({"draining", "closed", "session-lost"})
CODES = FINAL_CODES | {"no-quorum", "core-unreachable", "credentials-refused", "delegate-unreachable", "jeopardy", "overloaded"}
# How an outage can end a claim before its caller has the lock.
END_REASONS = frozenset({
    "not-found", "ttl-expired", "stream-closed", "caller-gone", "unattended", "refused", "draining", "session-expired",
    "session-lost", "cluster-restored",
})
STALE_REPEATS_MAX = 5

# Seconds.
PAUSE_MIN, PAUSE_MAX = 0.1, 1.0
OVER_AFTER = 10.0  # without a failure
WARN_AFTER = 2.0

OUTAGE_WARNING = "sidelock: waiting for an outage to end: %s"

_random = random.SystemRandom()  # leaves the app's seeded sequence alone


def is_outage(error: LockError) -> bool:
    if error.code == "sidecar-unreachable":
        return error.retryable  # not if a proxy refuses the request
    return error.reason in END_REASONS if isinstance(error, LockLost) else error.code in CODES


class Outage:
    """The failed attempts of one call."""

    def __init__(self) -> None:
        self._began = self._failed_at = -math.inf
        self._stale_repeats = 0

    def pause(self, error: LockError, wait_left: float, is_stale: bool) -> float | None:
        """The time until the next attempt, or None if the call fails.

        `is_stale` means that only the connection or the stream may be out of date, so even a call without a wait tries again.
        """
        if wait_left <= 0:
            self._stale_repeats += 1
            return PAUSE_MIN / 2 if is_stale and self._stale_repeats <= STALE_REPEATS_MAX else None
        if error.code == "overloaded" and (stated := (error.retry_after_ms or 0) / 1000) > PAUSE_MAX:
            warn_rarely(OUTAGE_WARNING, error)  # the sidecar spreads the repetitions of a crowd
            return min(stated, wait_left)
        now = monotonic()
        if now - self._failed_at > OVER_AFTER:
            self._began = now
        self._failed_at, lasted = now, now - self._began
        if lasted >= WARN_AFTER:
            warn_rarely(OUTAGE_WARNING, error)
        return min(min(PAUSE_MIN + lasted / 2, PAUSE_MAX) * _random.uniform(0.5, 1), wait_left)
