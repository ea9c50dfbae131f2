"""Calls the routes that `sidelock dev` has for test kits. Uses a plain socket, which the HTTP mocks of an app's tests leave alone."""

import contextlib
import http.client
import socket
import urllib.parse
from collections.abc import Iterator

from ._errors import error_of

_RESPONSE_MAX = 360  # seconds; the server ends the wait for a turn sooner


class NoDevRoutes(RuntimeError):
    """The server is of an earlier release, or not for development."""


@contextlib.contextmanager
def opened(url: str, method: str, route: str) -> Iterator[http.client.HTTPResponse]:
    place = urllib.parse.urlsplit(url)
    with socket.create_connection((place.hostname, place.port or 80), _RESPONSE_MAX) as connection:
        try:
            connection.sendall(f"{method} /dev/{route} HTTP/1.0\r\nHost: {place.netloc}\r\n\r\n".encode())
            with http.client.HTTPResponse(connection) as response:
                response.begin()
                if response.status == http.client.NOT_FOUND:
                    raise NoDevRoutes(f"{url} must be a `sidelock dev` of 0.5.0 or later, with one node and one sidecar")
                if response.status != http.client.OK:
                    raise RuntimeError(error_of(response.status, response.read()).detail)
                yield response
        finally:
            with contextlib.suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)  # a fork may have the socket, too


def call(url: str, method: str, route: str) -> str:
    with opened(url, method, route) as response:
        return response.read().decode()
