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


def warn_of_dead_connection(url: str, error: OSError) -> None:
    """Silent if the sidecar has closed the connection, as at each restart and after each test."""
    if error.errno or isinstance(error, TimeoutError):
        warn_rarely("sidelock: the connection to %s is dead (%s), and is opened again", url, error)
