"""A tunnel in front of a sidecar. It adds no header, and can use TLS, refuse requests and cut connections."""

import asyncio
import contextlib
import re
import urllib.parse

from waits import LONG, in_thread


def response(status, body="<html>proxy</html>"):
    return f"HTTP/1.1 {status} No\r\nTransfer-Encoding: chunked\r\nConnection: close\r\n\r\n{len(body):x}\r\n{body}\r\n0\r\n\r\n".encode()


class Relay:
    def __init__(self, url, tls=None):
        self.heads = []
        self.intercept = lambda head: None  # may return a response
        self.change_request = lambda head: head
        self.hold_response = lambda data: None  # may return a `threading.Event`, which lets the data pass
        self._upstream, self._tls, self._writers = urllib.parse.urlsplit(url), tls, []

    def __enter__(self):
        self._runner, self._stop = asyncio.Runner(loop_factory=asyncio.new_event_loop), asyncio.Event()
        self._server = self._runner.run(asyncio.start_server(self._serve, "127.0.0.1", 0, ssl=self._tls))
        self.url = f"{'https' if self._tls else 'http'}://127.0.0.1:{self._server.sockets[0].getsockname()[1]}"
        self._running = in_thread(self._runner.run, self._stop.wait())
        return self

    def __exit__(self, *_):
        for step in (self._server.close, self._abort, self._stop.set):
            self._runner.get_loop().call_soon_threadsafe(step)
        self._running.result(LONG)
        self._runner.close()

    def cut(self):
        """Ends all connections, without `close_notify`."""
        self._runner.get_loop().call_soon_threadsafe(self._abort)

    def _abort(self):
        while self._writers:
            self._writers.pop().transport.abort()

    async def _serve(self, requests, client):
        responses, sidecar = await asyncio.open_connection(self._upstream.hostname, self._upstream.port)
        self._writers += [client, sidecar]
        with contextlib.suppress(OSError, EOFError, asyncio.CancelledError):
            await asyncio.gather(self._forward(requests, client, sidecar), self._copy(responses, client))
        sidecar.close()

    async def _forward(self, requests, client, sidecar):
        while head := (await requests.readuntil(b"\r\n\r\n")).decode():
            length = re.search(r"Content-Length: (\d+)", head)
            body = await requests.readexactly(int(length[1]) if length else 0)
            self.heads.append(head)
            if refusal := self.intercept(head):
                client.write(refusal)
            else:
                sidecar.write(self.change_request(head).encode() + body)

    async def _copy(self, responses, client):
        while data := await responses.read(65536):
            if gate := self.hold_response(data):
                await asyncio.to_thread(gate.wait, LONG)
            client.write(data)
        client.close()
