"""TLS for `https://`. It works on buffers, because an event loop cannot wait for an `ssl.SSLSocket`."""

import functools
import os
import re
import socket
import ssl
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

from ._durations import ANSWER_MAX
from ._errors import LockError, is_from_app, is_out_of_files
from ._io import IO, READ_BYTES

T = TypeVar("T")

_CERTIFICATE = re.compile(rb"-----BEGIN CERTIFICATE-----.*?-----END CERTIFICATE-----", re.DOTALL)
_NOT_TLS = ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE")  # by the version of OpenSSL


class Tls:
    """The state of one connection. Raises LockError if a repeat cannot help, and otherwise OSError."""

    def __init__(self, host: str, ca_file: str | os.PathLike[str] | None) -> None:
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        context = _context_of_file(Path(ca_file)) if ca_file else _context(None)
        self._session = context.wrap_bio(self._incoming, self._outgoing, server_hostname=host.removesuffix("."))

    async def shake_hands(self, io: IO, peer: socket.socket) -> None:
        host = self._session.server_hostname
        try:
            await self._complete(self._session.do_handshake, io, peer, ANSWER_MAX)
        except ssl.SSLCertVerificationError as error:
            advice = "check the address, and for a private CA set SIDELOCK_API_CA_FILE or `ca_file`"
            raise LockError("sidecar-unreachable", f"cannot verify the certificate of {host} ({error.verify_message}): {advice}") from error
        except ssl.SSLError as error:
            if error.reason not in _NOT_TLS:
                raise
            raise LockError("sidecar-unreachable", f"{host} does not use TLS on this port: check the port, or use http://") from error
        await self._flush(io, peer, ANSWER_MAX)

    def encrypt(self, data: bytes) -> bytes:
        while data:
            data = data[self._session.write(data) :]
        return self._outgoing.read()

    async def receive(self, io: IO, peer: socket.socket, timeout: float | None) -> bytes:
        """Empty at the end of the connection. Many proxies omit `close_notify`, and HTTP itself shows what is incomplete."""
        try:
            return await self._complete(lambda: self._session.read(READ_BYTES), io, peer, timeout)
        except (ssl.SSLZeroReturnError, ConnectionAbortedError):
            return b""

    async def _complete(self, step: Callable[[], T], io: IO, peer: socket.socket, timeout: float | None) -> T:
        while True:
            try:
                return step()
            except ssl.SSLWantReadError:
                await self._flush(io, peer, timeout)
            if not (data := await io.receive(peer, timeout)):
                raise ConnectionAbortedError("the connection was closed")
            self._incoming.write(data)

    async def _flush(self, io: IO, peer: socket.socket, timeout: float | None) -> None:
        if data := self._outgoing.read():
            await io.send(peer, data, timeout)


def _context_of_file(file: Path) -> ssl.SSLContext:
    """Reads the file for each connection, so that it can be replaced."""
    try:
        if not (certificates := _CERTIFICATE.findall(file.read_bytes())):
            raise ValueError("it has no PEM certificate")
        return _context(b"\n".join(certificates).decode("ascii"))
    except (OSError, ValueError) as error:
        if is_out_of_files(error) or is_from_app(error):
            raise
        raise LockError("sidecar-unreachable", f"cannot use the CA file {file}: {error}") from error


@functools.lru_cache(maxsize=8)
def _context(certificates: str | None) -> ssl.SSLContext:
    # Verifies chain and host name. `create_default_context` would accept different CAs with each version of Python.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # the file may have only an intermediate CA
    context.set_alpn_protocols(["http/1.1"])
    if certificates:
        context.load_verify_locations(cadata=certificates)
    else:
        open(os.devnull).close()  # fails without a free file, whereas the next call would silently load no roots
        context.load_default_certs()
    return context
