"""The responses that a sidecar sends on the stream, so that a waiting call needs no connection."""

import itertools

from ._connection import Json
from ._errors import error_of_problem, no_answer
from ._io import IO
from ._latch import Latch

READ_MAX = 1.0  # seconds for the stream's reader to catch up, as after the process was frozen

_numbers = itertools.count()


class Outcomes:
    """The requests of one stream that may still get an outcome."""

    def __init__(self, url: str) -> None:
        self.url = url
        self.pending: dict[str, Outcome] = {}
        self.failure: Exception | None = None

    def deliver(self, event: Json) -> None:
        """An unknown request has been cancelled or repeated."""
        if outcome := self.pending.get(event["request_id"]):
            outcome.event = event
            outcome.arrived.set()

    def fail(self, cause: Exception) -> None:
        """No further outcome comes."""
        self.failure = cause
        for outcome in self.pending.copy().values():
            outcome.arrived.set()


class Outcome:
    """Create it before the request, because the outcome can overtake the 202."""

    def __init__(self, outcomes: Outcomes) -> None:
        self._outcomes = outcomes
        self.request_id, self.arrived = f"{next(_numbers)}", Latch()
        self.event: Json | None = None
        outcomes.pending[self.request_id] = self

    def close(self) -> None:
        self._outcomes.pending.pop(self.request_id, None)

    async def response(self, io: IO, timeout: float, is_overdue_then: bool) -> Json:
        """Raises LockError, as a blocking request would."""
        for seconds in (timeout, READ_MAX) if is_overdue_then else (timeout,):
            if not self.arrived.is_set and not self._outcomes.failure:
                await io.wait(self.arrived, seconds)
        if not (event := self.event):
            broke = self._outcomes.failure
            raise no_answer(self._outcomes.url, ConnectionError(f"the stream broke: {broke}") if broke else TimeoutError("timed out"))
        if event["status"] >= 300:
            raise error_of_problem(event["status"], event["body"])
        return dict(event["body"])
