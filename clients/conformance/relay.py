"""A TCP relay in front of a sidecar. It counts connections and requests, records releases and refusals, adds events, drops grants,
and can move to another sidecar."""

import collections
import contextlib
import re
import socket
import threading
from collections.abc import Callable

# What a sidecar of this release does not know. With another first letter, today's does not either.
NEWER_WORDS = {"": (), "0.6.0": (b"stream-outcome",), "0.1.0": (b"clients/",)}
RELEASE = re.compile(rb"DELETE /v1/claims/.*?\r\n\r\n", re.DOTALL)
STREAM = re.compile(rb"GET /v1/clients/\w+/events")
CLAIM = re.compile(rb"PUT /v1/claims/(\w+)")
LOCK = re.compile(rb'"lock": ?"([^"]+)"')
CODE = re.compile(rb'"code": ?"([^"]+)"')
GRANT = re.compile(rb'"state": ?"granted"')
REQUEST_ID = re.compile(rb"stream-outcome=([\w.~-]+)")
OUTCOME = re.compile(rb'data: \{"request_id":"([^"]+)".*')
PREFER = re.compile(rb"\r\nprefer: *([^\r]*)", re.IGNORECASE)


class _Target:
    """The sidecar that new connections reach."""

    def __init__(self, sidecar: str, release: str = "") -> None:
        host, port = sidecar.split(":")
        self.address, self.hidden = (host, int(port)), NEWER_WORDS[release]
        self.not_found = 0


class Relay:
    def __init__(self, sidecar: str, *, release: str = "") -> None:
        self._target = _Target(sidecar, release)
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{self._listener.getsockname()[1]}"
        self.connections = 0
        self._requests: list[bytearray] = []  # of each connection
        self._stream: socket.socket | None = None  # the newest one of a client
        self.last_claim_id = ""
        self.refusals: dict[str, list[str]] = collections.defaultdict(list)  # the codes, by lock
        self._locks: dict[bytes, str] = {}  # by request id
        self.drops_grants = False
        self.dropped_grants: set[str] = set()  # the locks
        threading.Thread(target=self._accept, daemon=True).start()

    @property
    def not_found(self) -> int:
        """The responses with status 404 since the last move."""
        return self._target.not_found

    def move(self, sidecar: str) -> None:
        """Leads new connections to another sidecar, as a Service does. Streams and waiting requests go on at the old one.
        Until the client has got a 404 from the new sidecar, a further request ends its old connection."""
        self._target = _Target(sidecar)

    def add_event(self, data: bytes) -> None:
        """Sends an event on the client's stream, as if the sidecar had."""
        assert self._stream
        event = b"data: %s\n\n" % data
        self._stream.sendall(b"%x\r\n%s\r\n" % (len(event), event))

    def count_requests(self, method: str) -> int:
        """The requests for the last claim itself."""
        start = f"{method} /v1/claims/{self.last_claim_id}".encode()
        return sum(requests.count(start + end) for requests in self._requests.copy() for end in (b" ", b"?"))

    def take_preferences(self) -> set[str]:
        """The values of `Prefer` in the releases since the last call; "none" for a release without that header."""
        heads = []
        for requests in self._requests.copy():
            sent = bytes(requests)
            del requests[: len(sent)]
            heads += RELEASE.findall(sent)
        return {found[1].decode() if (found := PREFER.search(head)) else "none" for head in heads}

    def _passes(self, lock: str, response: bytes) -> bool:
        """Records the response to a claim."""
        if code := CODE.search(response):
            self.refusals[lock].append(code[1].decode())
        if self.drops_grants and GRANT.search(response):
            self.dropped_grants.add(lock)
            return False
        return True

    def _accept(self) -> None:
        while True:
            client, _ = self._listener.accept()
            self.connections += 1
            threading.Thread(target=self._serve, args=[client], daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        target, requests = self._target, bytearray()
        lock = ""  # of the claim that awaits its response

        def on_request(data: bytes) -> bytes:
            nonlocal lock
            lock = found[1].decode() if (found := LOCK.search(data)) else ""
            if request_id := REQUEST_ID.search(data):
                self._locks[request_id[1]] = lock
            if requests and self._target is not target and not self.not_found:
                raise ConnectionAbortedError
            requests.extend(data)
            if STREAM.match(data):
                self._stream = client
            if claim := CLAIM.match(data):
                self.last_claim_id = claim[1].decode()
            for word in target.hidden:
                data = data.replace(word, b"x" + word[1:])
            return data

        def on_response(data: bytes) -> bytes:
            target.not_found += data.startswith(b"HTTP/1.1 404")
            if b"event: revoked" in data and b"/unheard" in data:  # the holder of such a lock does not hear of a break
                return b""
            if lock:
                return data if self._passes(lock, data) else b""
            return OUTCOME.sub(on_outcome, data)

        def on_outcome(event: re.Match[bytes]) -> bytes:
            """A dropped outcome becomes a comment of the same length, so that its chunk stays valid."""
            return event[0] if self._passes(self._locks.get(event[1], ""), event[0]) else b":" * len(event[0])

        with contextlib.suppress(OSError), client, socket.create_connection(target.address) as sidecar:
            answers = threading.Thread(target=_copy, args=[sidecar, client, on_response], daemon=True)
            answers.start()
            self._requests.append(requests)
            _copy(client, sidecar, on_request)
            answers.join()


def _copy(source: socket.socket, target: socket.socket, change: Callable[[bytes], bytes]) -> None:
    with contextlib.suppress(OSError):
        target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := source.recv(65536):
            target.sendall(change(data))
    with contextlib.suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)
