"""A TCP relay in front of a sidecar, which counts connections and records releases."""

import contextlib
import re
import socket
import threading

# A sidecar of an earlier release knows none of these. With another first letter, today's does not either.
NEWER_WORDS = (b"clients/", b"client=", b"unused=", b'app":', b'implicit_owner":', b'wait_forever":')
RELEASE = re.compile(rb"DELETE /v1/claims/.*?\r\n\r\n", re.DOTALL)
PREFER = re.compile(rb"\r\nprefer: *([^\r]*)", re.IGNORECASE)


class Relay:
    def __init__(self, sidecar: str, *, older: bool = False) -> None:
        host, port = sidecar.split(":")
        self._sidecar, self._hidden = (host, int(port)), NEWER_WORDS if older else ()
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{self._listener.getsockname()[1]}"
        self.connections = 0
        self._requests: list[bytearray] = []  # of each connection
        threading.Thread(target=self._accept, daemon=True).start()

    def take_preferences(self) -> set[str]:
        """The values of `Prefer` in the releases since the last call; "none" for a release without that header."""
        heads = []
        for requests in self._requests.copy():
            sent = bytes(requests)
            del requests[: len(sent)]
            heads += RELEASE.findall(sent)
        return {found[1].decode() if (found := PREFER.search(head)) else "none" for head in heads}

    def _accept(self) -> None:
        while True:
            client, _ = self._listener.accept()
            self.connections += 1
            threading.Thread(target=self._serve, args=[client], daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        with contextlib.suppress(OSError), client, socket.create_connection(self._sidecar) as sidecar:
            answers = threading.Thread(target=_copy, args=[sidecar, client, (), bytearray()], daemon=True)
            answers.start()
            self._requests.append(requests := bytearray())
            _copy(client, sidecar, self._hidden, requests)
            answers.join()


def _copy(source: socket.socket, target: socket.socket, hidden: tuple[bytes, ...], record: bytearray) -> None:
    with contextlib.suppress(OSError):
        target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := source.recv(65536):
            record.extend(data)
            for word in hidden:
                data = data.replace(word, b"x" + word[1:])
            target.sendall(data)
    with contextlib.suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)
