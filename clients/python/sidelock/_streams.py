"""The event streams to which claims are bound. When a stream closes, the sidecar ends its claims."""

import contextlib
import json
import secrets
import threading
from collections.abc import Callable

from ._clock import monotonic
from ._connection import Connection, Json
from ._durations import ANSWER_MAX
from ._errors import LockLost, end_reason
from ._idle import IdleWatch
from ._io import BLOCKING, IO, run
from ._pool import Pool
from ._threads import spawn

ASK_AGAIN = 10.0  # seconds for which a sidecar without client streams is not asked for one
REQUIRE_RENEWALS = "Prefer: require-renewals\r\n"  # else a frozen process would keep its locks, which it counts as lost


class Streams:
    """One stream for the whole process; or, at a sidecar of an earlier release, one for each claim."""

    def __init__(self, pool: Pool, idle: IdleWatch, on_end: Callable[[str, str], None], on_break: Callable[[], None]) -> None:
        """`on_end` gets the id of a claim that has ended, and the reason."""
        self._pool, self._idle, self._on_end, self._on_break = pool, idle, on_end, on_break
        self._opening = threading.RLock()
        self._open: dict[str, Connection] = {}  # by the id of the client or the claim
        self._client_id = ""
        self._unsupported_until = 0.0

    async def client_id(self, io: IO) -> str | None:
        """The id of the process's stream, which is opened if necessary. None if the sidecar has no such streams."""
        if current := self.open_client_id():
            return current
        return None if monotonic() < self._unsupported_until else await io.call(self._open_for_client)

    def open_client_id(self) -> str | None:
        """The id of the process's stream, if that is open."""
        return current if (current := self._client_id) in self._open else None

    def client_query(self) -> str:
        """Names the process's stream in a request. Empty if that is not open."""
        return f"?client={current}" if (current := self.open_client_id()) else ""

    def is_open(self, stream_id: str) -> bool:
        return stream_id in self._open

    async def open_for_claim(self, io: IO, claim_id: str, timeout: float | None) -> None:
        self._follow(claim_id, await self._pool.open_stream(io, f"/v1/claims/{claim_id}/events?bind=true", timeout))

    def close(self, stream_id: str) -> None:
        if connection := self._open.pop(stream_id, None):
            connection.shutdown()

    def close_all(self) -> None:
        for stream_id in self._open.copy():
            self.close(stream_id)

    def detach(self, stream_id: str) -> Connection | None:
        """Stops using a stream, and leaves it open. None if that has happened before."""
        connection = None if self._pool.inherited else self._open.pop(stream_id, None)
        if connection:
            self._unsupported_until = 0.0
            self._pool.close_idle()
        return connection

    def _open_for_client(self) -> str | None:
        until = monotonic() + ANSWER_MAX  # at a sidecar that hangs, the callers' waits must not add up
        with self._opening:
            if self._client_id not in self._open:
                self._client_id = secrets.token_hex(16)
                path, timeout = f"/v1/clients/{self._client_id}/events", max(until - monotonic(), 0.01)
                try:
                    self._follow(self._client_id, run(self._pool.open_stream(BLOCKING, path, timeout, REQUIRE_RENEWALS)))
                except LockLost:  # 404
                    self._unsupported_until = monotonic() + ASK_AGAIN
                    return None
            return self._client_id

    def _follow(self, stream_id: str, connection: Connection) -> None:
        self._open[stream_id] = connection
        self._idle.start()
        spawn("events", lambda: self._read(stream_id, connection))

    def _read(self, stream_id: str, connection: Connection) -> None:
        """Closes only a connection that has ended. After any other failure, the stream stays in use, and renewals report the losses."""
        try:
            while True:
                with contextlib.suppress(json.JSONDecodeError, UnicodeDecodeError):
                    self._handle(run(connection.event(BLOCKING, None)))
        except OSError:
            if self.detach(stream_id):
                self._on_break()
            connection.close()
        except ValueError:
            return

    def _handle(self, event: Json) -> None:
        if "claim_id" in event and "state" in event and (reason := end_reason(event)):
            self._on_end(event["claim_id"], reason)
            self.close(event["claim_id"])
