"""Forwards the connections of a library to a sidecar, and records them. The record shows when a library has begun to wait."""

import contextlib
import socket
import threading


class Relay:
    def __init__(self, stack, sidecar):
        self._sidecar = sidecar.split(":")
        self._chunks = []
        self._listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        stack.callback(self._listener.shutdown, socket.SHUT_RDWR)
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        threading.Thread(target=self._accept, daemon=True).start()

    def traffic(self):
        """A line for each read since `clear`: `> ` and the bytes of the library, or `< ` and those of the sidecar."""
        return "".join(self._chunks)

    def clear(self):
        self._chunks.clear()

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                library, _ = self._listener.accept()
                threading.Thread(target=self._serve, args=[library], daemon=True).start()

    def _serve(self, library):
        with library, socket.create_connection(self._sidecar) as sidecar:
            replies = threading.Thread(target=self._copy, args=["<", sidecar, library], daemon=True)
            replies.start()
            self._copy(">", library, sidecar)
            replies.join()

    def _copy(self, direction, source, target):
        with contextlib.suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while chunk := source.recv(65536):
                # Recorded first, so that a cause always stands before its effect.
                self._chunks.append(f"{direction} {' '.join(chunk.decode('latin-1').split())}\n")
                target.sendall(chunk)
        with contextlib.suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)
