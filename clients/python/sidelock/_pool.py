"""Requests to one sidecar, over connections that threads and event loops share."""

import json
import os
import urllib.parse

from ._clock import monotonic
from ._connection import Connection, Json, connect
from ._connection_limit import ConnectionLimit
from ._durations import ANSWER_MAX, RETRY
from ._errors import LockError, LockLost, error_of, is_from_app, is_out_of_files, no_answer, no_stream
from ._io import IO
from ._sidecar import Sidecar

IDLE_MAX = 64  # connections, unless requests wait for a slot


class Pool:
    """The methods raise LockError."""

    def __init__(self, sidecar: Sidecar) -> None:
        self._sidecar, self._process = sidecar, os.getpid()
        self.url, self.limit = sidecar.url, ConnectionLimit(sidecar.url)
        place = urllib.parse.urlsplit(sidecar.url)
        self._headers = f"Host: {place.netloc or 'localhost'}\r\n"
        if place.scheme == "https":  # a TLS tunnel adds no header, and the sidecar would take a cut stream for our death
            self._headers += "X-Forwarded-Proto: https\r\n"
        self._idle: list[Connection] = []
        self._reserved: list[Connection] = []  # at most one, which no waiting claim gets
        self._generation = 0  # a connection of an earlier one may lead to another sidecar

    @property
    def inherited(self) -> bool:
        """Whether the pool belongs to the process from which this one was forked."""
        return self._process != os.getpid()

    def separate(self) -> "Pool":
        """A pool for the same sidecar that shares no connection with this one."""
        return Pool(self._sidecar)

    def reserve(self) -> None:
        """Sets an idle connection aside for renewals. By the first one, the process may have no file left."""
        if not self._reserved and (connection := _take(self._idle)):
            self._reserved.append(connection)

    async def request(
        self,
        io: IO,
        method: str,
        path: str,
        body: Json | None = None,
        timeout: float | None = ANSWER_MAX,
        headers: str = "",
        reserved: bool = False,
    ) -> Json:
        """The request must be safe to repeat: a kept connection may turn out to be dead."""
        request = self._encode(method, path, f"Accept: application/json\r\n{headers}", body)
        try:
            try:
                return await self._send(io, self._reserved if reserved else self._idle, request, timeout)
            except OSError as error:
                if not is_out_of_files(error) or not (reserved or method == "DELETE"):
                    raise
            return await self._send(io, self._idle or self._reserved, request, timeout)  # a holder may use any connection
        except (OSError, ValueError) as error:
            if is_from_app(error):
                raise
            raise no_answer(self._sidecar.url, error) from error

    async def delete(self, io: IO, path: str, headers: str, timeout: float = ANSWER_MAX) -> None:
        async with self.limit.take("release", io, timeout) as left:
            await self.request(io, "DELETE", path, timeout=left, headers=headers)

    async def insist_on_delete(self, io: IO, path: str, headers: str) -> None:
        """Repeats the request for some seconds: the sidecar may be restarting."""
        until = monotonic() + ANSWER_MAX
        while True:
            try:
                return await self.delete(io, path, headers)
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
        """Also closes the connections that are in use, after their responses."""
        self._generation += 1
        _close_all(self._idle)
        _close_all(self._reserved)

    def _connect(self) -> Connection:
        return connect(self._sidecar)

    async def _send(self, io: IO, idle: list[Connection], request: bytes, timeout: float | None) -> Json:
        if kept := _take(idle):
            try:
                return await self._exchange(io, kept, idle, request, timeout)
            except ConnectionError:
                _close_all(idle)
        return await self._exchange(io, await io.call(self._connect), idle, request, timeout)

    async def _exchange(self, io: IO, connection: Connection, idle: list[Connection], request: bytes, timeout: float | None) -> Json:
        generation = self._generation
        try:
            status = await connection.ask(io, request, timeout)
            body = await connection.body(io)
        except BaseException:
            connection.close()
            raise
        error = error_of(status, body) if status >= 300 else None
        # A full sidecar has only a few connections left for holders, and a refused one would occupy one of them.
        is_refused = error and error.code == "overloaded"
        has_room = (len(idle) < IDLE_MAX or len(idle) < len(self.limit.queued)) if idle is self._idle else not idle
        if connection.reusable and not is_refused and has_room and generation == self._generation:
            idle.append(connection)
        else:
            connection.close()
        if error:
            raise error
        return json.loads(body) if body else {}

    def _encode(self, method: str, path: str, headers: str, body: Json | None) -> bytes:
        if self.inherited:
            raise LockLost("forked")
        content = "" if body is None else json.dumps(body)  # ASCII
        if content:
            headers += f"Content-Type: application/json\r\nContent-Length: {len(content)}\r\n"
        if token := self._sidecar.token():
            headers += f"Authorization: Bearer {token}\r\n"
        return f"{method} {path} HTTP/1.1\r\n{self._headers}{headers}\r\n{content}".encode()


def _take(idle: list[Connection]) -> Connection | None:
    try:
        return idle.pop()
    except IndexError:
        return None


def _close_all(idle: list[Connection]) -> None:
    while connection := _take(idle):
        connection.close()
