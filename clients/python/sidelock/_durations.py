"""Durations as users give them, and the package's own time limits in seconds."""

import math
from datetime import timedelta

Duration = float | timedelta

FOREVER = math.inf
"""As `wait`: no time limit. The claim keeps its place in the queue."""

ANSWER_MAX = 5.0  # the sidecar holds no answer back for over 3 s unless the nodes' disks are slow
RETRY = 0.05  # between two requests about one claim, at least


def in_milliseconds(**durations: Duration | None) -> dict[str, int]:
    """The API's fields for the durations that are stated."""
    fields = {}
    for name, duration in durations.items():
        if duration is None:
            continue
        seconds = duration.total_seconds() if isinstance(duration, timedelta) else duration
        if not isinstance(seconds, int | float):
            raise TypeError(f"{name} must be a number of seconds or a timedelta, not {duration!r}")
        if not math.isfinite(seconds):
            raise ValueError(f"{name} must be finite, not {duration!r}")
        fields[f"{name}_ms"] = round(seconds * 1000)
    return fields
