"""One HTTP connection: reads answers and Server-Sent Events."""

import contextlib
import json
import re
import socket
import urllib.parse
from typing import TYPE_CHECKING, Any

from . import _forks
from ._durations import ANSWER_MAX
from ._io import BLOCKING, IO, run
from ._sidecar import Sidecar

if TYPE_CHECKING:
    from ._tls import Tls

Json = dict[str, Any]

BUFFER_BYTES_MAX = 16 << 20  # a lock with its longest lists of holders and waiters is far below
# A peer whose machine is gone shows after 25 s. macOS has another name for the first option.
KEEP_ALIVE = {"TCP_KEEPIDLE": 10, "TCP_KEEPALIVE": 10, "TCP_KEEPINTVL": 5, "TCP_KEEPCNT": 3}
_LENGTH = re.compile(rb"\r\ncontent-length: *(\d+)")
_APPLIED = re.compile(rb"\r\npreference-applied:([^\r]*)")
_CHUNKED = re.compile(rb"\r\ntransfer-encoding: *chunked")


class Connection:
    """The methods raise OSError, or ValueError if the peer is not a sidecar."""

    def __init__(self, connected: socket.socket) -> None:
        self._socket, self._buffer, self._head = connected, b"", b""
        self._length: int | None = None
        self._chunks: _Chunks | None = None
        self._tls: Tls | None = None
        self.reusable = False

    def start_tls(self, tls: "Tls") -> None:
        """Blocks."""
        try:
            run(tls.shake_hands(BLOCKING, self._socket))
        except BaseException:
            self.close()
            raise
        self._tls = tls

    async def ask(self, io: IO, request: bytes, timeout: float | None) -> int:
        """Sends a request, reads the head of the answer, and returns its status."""
        self._chunks = None
        await io.send(self._socket, self._tls.encrypt(request) if self._tls else request, timeout)
        head = self._head = (await self._until(io, b"\r\n\r\n", timeout)).lower()
        status, length = int(head[9:12]), _LENGTH.search(head)
        self._length = int(length[1]) if length else 0 if status == 204 else None
        if self._length is None and _CHUNKED.search(head):
            self._chunks = _Chunks()
            self._buffer = self._chunks.decode(self._buffer)
        self.reusable = self._length is not None and b"\r\nconnection: close" not in head
        return status

    def has_applied(self, preference: bytes) -> bool:
        """Whether the last response lists it in `Preference-Applied`."""
        return any(preference in line for line in _APPLIED.findall(self._head))

    async def body(self, io: IO) -> bytes:
        while self._length is None or len(self._buffer) < self._length:
            if not await self._fill(io, ANSWER_MAX):
                if self._length is not None or (self._chunks and not self._chunks.is_complete):
                    raise ConnectionResetError("the answer is incomplete")
                break
        body, self._buffer = self._buffer, b""
        return body

    async def event(self, io: IO, silence_max: float | None) -> Json:
        """The data of the next event."""
        while True:
            line = await self._until(io, b"\n", silence_max)
            if line.startswith(b"data:") and isinstance(data := json.loads(line[5:]), dict):
                return data

    def shutdown(self) -> None:
        """Ends the connection, also while another thread reads from it."""
        with contextlib.suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        self._socket.close()

    __del__ = close  # a cancelled task does not collect the connection that a thread has opened for it

    def is_closed(self) -> bool:
        return self._socket.fileno() < 0

    async def _until(self, io: IO, separator: bytes, timeout: float | None) -> bytes:
        while separator not in self._buffer:
            if not await self._fill(io, timeout):
                raise ConnectionResetError("the connection was closed")
        part, _, self._buffer = self._buffer.partition(separator)
        return part

    async def _fill(self, io: IO, timeout: float | None) -> bool:
        if len(self._buffer) > BUFFER_BYTES_MAX:
            raise ValueError("the answer is too long")
        if self._chunks and self._chunks.is_complete:
            return False
        data = await (self._tls.receive(io, self._socket, timeout) if self._tls else io.receive(self._socket, timeout))
        self._buffer += self._chunks.decode(data) if self._chunks else data
        return bool(data)


class _Chunks:
    """Decodes a chunked body (RFC 9112, section 7.1). Ignores the trailer, so the connection cannot be used again."""

    def __init__(self) -> None:
        self._pending = b""
        self.is_complete = False

    def decode(self, data: bytes) -> bytes:
        """The content of the chunks that `data` completes."""
        self._pending += data
        content = b""
        while not self.is_complete and (line_end := self._pending.find(b"\r\n")) >= 0:
            start, size = line_end + 2, int(self._pending[:line_end].partition(b";")[0], 16)
            if size < 0:
                raise ValueError("a chunk has a negative size")
            self.is_complete = size == 0
            if len(self._pending) < start + size + 2:
                break
            content += self._pending[start : start + size]
            self._pending = self._pending[start + size + 2 :]
        if len(self._pending) > BUFFER_BYTES_MAX:
            raise ValueError("the answer is too long")
        return content


def connect(sidecar: Sidecar) -> Connection:
    """Blocks."""
    if sidecar.url.startswith("unix:"):
        return _connect_to(socket.AF_UNIX, sidecar.url.removeprefix("unix:"))
    place = urllib.parse.urlsplit(sidecar.url)
    host = place.hostname or "localhost"
    if place.scheme != "https":
        return _connect_to_host(host, place.port or 80)
    from ._tls import Tls  # on demand, because Python can be built without `ssl`

    tls = Tls(host, sidecar.ca_file)
    connection = _connect_to_host(host, place.port or 443)
    connection.start_tls(tls)
    return connection


def _connect_to_host(host: str, port: int) -> Connection:
    """Tries each address."""
    *others, last = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    for family, *_, address in others:
        with contextlib.suppress(OSError):
            return _connect_to(family, address)
    return _connect_to(last[0], last[4])


def _connect_to(family: int, address: str | tuple[Any, ...]) -> Connection:
    made = _forks.new_socket(family)
    try:
        made.settimeout(ANSWER_MAX)
        made.connect(address)
        if not isinstance(address, str):
            made.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            _keep_alive(made)
        return Connection(made)
    except BaseException:
        made.close()
        raise


def _keep_alive(connected: socket.socket) -> None:
    connected.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in KEEP_ALIVE.items():
        with contextlib.suppress(AttributeError, OSError):  # not every system has each option
            connected.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
