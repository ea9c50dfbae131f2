"""Runs `sidelock dev` on a free port, and sends requests to it. Of a stream, only the first event is read."""

import dataclasses
import http.client
import json
import re

from pykit import DevServer

TIMEOUT = 30  # seconds, for one response


@dataclasses.dataclass
class Answer:
    status: int
    headers: http.client.HTTPMessage
    text: str

    def event(self):
        """The data of the first event of a stream."""
        return json.loads(re.search(r"^data: ?(.*)$", self.text, re.MULTILINE).group(1))


class Server(DevServer):
    def __init__(self, binary, directory):
        super().__init__(binary, directory)
        self.streams = []  # open until the server stops, because later requests refer to them

    def __enter__(self):
        self.start()
        try:
            self.wait_until_ready()
        except BaseException:
            self.kill()
            raise
        return self

    def __exit__(self, *_):
        self.kill()
        for stream in self.streams:
            stream.close()
        with open(self.log, errors="replace") as log:
            if panics := [line for line in log if "panicked" in line]:
                raise RuntimeError(f"sidelock dev panicked: {''.join(panics)}")

    def send(self, method, path, headers, body=None):
        connection = http.client.HTTPConnection(self.http, timeout=TIMEOUT)
        try:
            connection.request(method, path, body, headers)
            answer = connection.getresponse()
            if answer.getheader("Content-Type", "").startswith("text/event-stream"):
                self.streams.append(connection)
                return Answer(answer.status, answer.headers, self._first_event(answer))
            return Answer(answer.status, answer.headers, answer.read().decode())
        finally:
            if connection not in self.streams:
                connection.close()

    @staticmethod
    def _first_event(answer):
        lines = []
        for line in answer:
            lines.append(line.decode())
            if line == b"\n" and any(each.startswith("data:") for each in lines):
                break
        return "".join(lines)
