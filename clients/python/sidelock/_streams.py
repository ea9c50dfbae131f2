"""The event stream to which claims are bound. When it closes, the sidecar ends its claims."""

import contextlib
import json
import secrets
import threading
from collections.abc import Callable
from typing import NamedTuple

from ._clock import monotonic
from ._connection import Connection, Json
from ._durations import ANSWER_MAX
from ._errors import LockError, LockLost, end_reason
from ._idle import IdleWatch
from ._io import BLOCKING, IO, run
from ._log import warn_of_dead_connection
from ._outcomes import Outcomes
from ._pool import Pool
from ._threads import spawn

# Without renewals, a frozen process would keep its locks, which it counts as lost.
PREFERENCES = "Prefer: require-renewals, stream-outcomes\r\n"


class Stream(NamedTuple):
    client_id: str
    connection: Connection
    outcomes: Outcomes
    sends_outcomes: bool  # since 0.7.0


class Streams:
    """Keeps one stream for the whole process."""

    def __init__(
        self,
        pool: Pool,
        idle: IdleWatch,
        on_end: Callable[[str, str], None],
        on_break: Callable[[], None],
        on_unreadable: Callable[[str], None],
    ) -> None:
        """`on_end` gets the id of a claim that has ended, and the reason. `on_unreadable` gets the client id."""
        self._pool, self._idle, self._on_end, self._on_break, self._on_unreadable = pool, idle, on_end, on_break, on_unreadable
        self._opening = threading.RLock()
        self._open: dict[str, Stream] = {}  # at most one; `pop` lets only one thread take it
        self._client_id = ""

    async def current(self, io: IO) -> Stream:
        """Opens the stream if necessary."""
        if stream := self._open.get(self._client_id):
            return stream
        return await io.call(self._open_stream)

    def open_client_id(self) -> str | None:
        """The id of the process's stream, if that is open."""
        return current if (current := self._client_id) in self._open else None

    def client_query(self) -> str:
        """Names the process's stream in a request. Empty if that is not open."""
        return f"?client={current}" if (current := self.open_client_id()) else ""

    def close(self) -> None:
        if stream := self._open.pop(self._client_id, None):
            stream.connection.shutdown()

    def detach(self, client_id: str) -> Stream | None:
        """Stops using a stream, and leaves it open. None if that has happened before."""
        stream = None if self._pool.inherited else self._open.pop(client_id, None)
        if stream:
            self._pool.close_idle()
        return stream

    def _open_stream(self) -> Stream:
        until = monotonic() + ANSWER_MAX  # at a sidecar that hangs, the callers' waits must not add up
        with self._opening:
            if stream := self._open.get(self._client_id):
                return stream
            client_id = self._client_id = secrets.token_hex(16)
            path, timeout = f"/v1/clients/{client_id}/events", max(until - monotonic(), 0.01)
            try:
                connection = run(self._pool.open_stream(BLOCKING, path, timeout, PREFERENCES))
            except LockLost as error:
                if self._pool.inherited:
                    raise
                detail = f"the sidecar at {self._pool.url} has no streams for clients, so it is older than 0.2.0: upgrade it"
                raise LockError("sidecar-unreachable", detail) from error
            opened = Stream(client_id, connection, Outcomes(self._pool.url), connection.has_applied(b"stream-outcomes"))
            self._open[client_id] = opened
            self._idle.start()
            if not spawn("events", lambda: self._read(opened)):  # at exit; requests then block
                opened = self._open[client_id] = opened._replace(sends_outcomes=False)
            return opened

    def _read(self, stream: Stream) -> None:
        """Closes only a connection that has ended. After any other failure, the stream stays open for its claims."""
        try:
            while True:
                with contextlib.suppress(json.JSONDecodeError, UnicodeDecodeError):
                    self._handle(stream, run(stream.connection.event(BLOCKING, None)))
        except OSError as error:
            if self.detach(stream.client_id):
                warn_of_dead_connection(self._pool.url, error)
                self._on_break()
            stream.outcomes.fail(error)
            stream.connection.close()
        except Exception as error:
            self._on_unreadable(stream.client_id)
            stream.outcomes.fail(error)

    def _handle(self, stream: Stream, event: Json) -> None:
        if "request_id" in event:
            stream.outcomes.deliver(event)
        elif "claim_id" in event and "state" in event and (reason := end_reason(event)):
            self._on_end(event["claim_id"], reason)
