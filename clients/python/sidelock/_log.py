"""The package's warnings."""

import logging
import math

from ._clock import monotonic

WARN_EVERY = 60.0  # seconds

logger = logging.getLogger("sidelock")
_warned_at: dict[str, float] = {}


def warn_rarely(message: str, *arguments: object) -> None:
    """For a cause that many calls of the process meet at once."""
    if (now := monotonic()) - _warned_at.get(message, -math.inf) >= WARN_EVERY:
        _warned_at[message] = now
        logger.warning(message, *arguments)
