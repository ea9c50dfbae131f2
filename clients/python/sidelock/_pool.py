"""Requests to one sidecar, over connections that threads and event loops share."""

import json
import os
import urllib.parse
from pathlib import Path

from ._clock import monotonic
from ._connection import Connection, Json, connect
from ._durations import ANSWER_MAX, RETRY
from ._errors import LockError, LockLost, error_of, is_from_app, no_answer, no_stream
from ._io import IO
from ._sidecar import Sidecar

IDLE_MAX = 64  # connections. Busy ones have no limit, because each waiting claim occupies one.


class Pool:
    """The methods raise LockError."""

    def __init__(self, sidecar: Sidecar) -> None:
        self._sidecar, self._process = sidecar, os.getpid()
        self._host = urllib.parse.urlsplit(sidecar.url).netloc or "localhost"
        self._idle: list[Connection] = []

    @property
    def inherited(self) -> bool:
        """Whether the pool belongs to the process from which this one was forked."""
        return self._process != os.getpid()

    def separate(self) -> "Pool":
        """A pool for the same sidecar that shares no connection with this one."""
        return Pool(self._sidecar)

    async def request(
        self, io: IO, method: str, path: str, body: Json | None = None, timeout: float | None = ANSWER_MAX, headers: str = ""
    ) -> Json:
        """The request must be safe to repeat: a kept connection may turn out to be dead."""
        request = self._encode(method, path, f"Accept: application/json\r\n{headers}", body)
        try:
            if kept := self._take():
                try:
                    return await self._exchange(io, kept, request, timeout)
                except ConnectionError:
                    self.close_idle()
            return await self._exchange(io, await io.call(self._connect), request, timeout)
        except (OSError, ValueError) as error:
            if is_from_app(error):
                raise
            raise no_answer(self._sidecar.url, error) from error

    async def insist(self, io: IO, method: str, path: str, headers: str = "") -> Json:
        """Repeats a request for some seconds: the sidecar may be restarting."""
        until = monotonic() + ANSWER_MAX
        while True:
            try:
                return await self.request(io, method, path, headers=headers)
            except LockError as error:
                if not error.retryable or monotonic() >= until:
                    raise
            await io.sleep(RETRY)

    async def open_stream(self, io: IO, path: str, timeout: float | None = ANSWER_MAX, headers: str = "") -> Connection:
        request = self._encode("GET", path, f"Accept: text/event-stream\r\n{headers}", None)
        connection = None
        try:
            connection = await io.call(self._connect)
            try:
                if (status := await connection.ask(io, request, timeout)) != 200:
                    raise error_of(status, await connection.body(io))
            except BaseException:
                connection.close()
                raise
        except (OSError, ValueError) as error:
            if is_from_app(error):
                raise
            raise (no_stream if connection and isinstance(error, TimeoutError) else no_answer)(self._sidecar.url, error) from error
        return connection

    def close_idle(self) -> None:
        while connection := self._take():
            connection.close()

    def _take(self) -> Connection | None:
        try:
            return self._idle.pop()
        except IndexError:
            return None

    def _connect(self) -> Connection:
        return connect(self._sidecar.url)

    async def _exchange(self, io: IO, connection: Connection, request: bytes, timeout: float | None) -> Json:
        try:
            status = await connection.ask(io, request, timeout)
            body = await connection.body(io)
        except BaseException:
            connection.close()
            raise
        if connection.reusable and len(self._idle) < IDLE_MAX:
            self._idle.append(connection)
        else:
            connection.close()
        if status >= 300:
            raise error_of(status, body)
        return json.loads(body) if body else {}

    def _encode(self, method: str, path: str, headers: str, body: Json | None) -> bytes:
        if self.inherited:
            raise LockLost("forked")
        content = "" if body is None else json.dumps(body)  # ASCII
        if content:
            headers += f"Content-Type: application/json\r\nContent-Length: {len(content)}\r\n"
        if self._sidecar.token_file:
            headers += f"Authorization: Bearer {_read_token(Path(self._sidecar.token_file))}\r\n"
        return f"{method} {path} HTTP/1.1\r\nHost: {self._host}\r\n{headers}\r\n{content}".encode()


def _read_token(file: Path) -> str:
    try:
        token = file.read_text().strip()
    except (OSError, ValueError) as error:
        raise LockError("unauthorized", f"cannot read the token file: {error}") from error
    if not token.isprintable():
        raise LockError("unauthorized", f"the token file {file} must have one line of text")
    return token
