"""A TCP relay in front of a sidecar, which counts connections."""

import contextlib
import socket
import threading

# A sidecar of an earlier release knows none of these. With another first letter, today's does not either.
NEWER_WORDS = (b"clients/", b"client=", b"unused=", b'app":', b'implicit_owner":', b'wait_forever":')


class Relay:
    def __init__(self, sidecar: str, *, older: bool = False) -> None:
        host, port = sidecar.split(":")
        self._sidecar, self._hidden = (host, int(port)), NEWER_WORDS if older else ()
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{self._listener.getsockname()[1]}"
        self.connections = 0
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        while True:
            client, _ = self._listener.accept()
            self.connections += 1
            threading.Thread(target=self._serve, args=[client], daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        with contextlib.suppress(OSError), client, socket.create_connection(self._sidecar) as sidecar:
            answers = threading.Thread(target=_copy, args=[sidecar, client, ()], daemon=True)
            answers.start()
            _copy(client, sidecar, self._hidden)
            answers.join()


def _copy(source: socket.socket, target: socket.socket, hidden: tuple[bytes, ...]) -> None:
    with contextlib.suppress(OSError):
        target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := source.recv(65536):
            for word in hidden:
                data = data.replace(word, b"x" + word[1:])
            target.sendall(data)
    with contextlib.suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)
