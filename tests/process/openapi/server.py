"""Runs `sidelock dev` on a free port, and sends requests to it. Of a stream, only the first event is read."""

import dataclasses
import http.client
import json
import os
import re
import subprocess

TIMEOUT = 30  # seconds, for one response


@dataclasses.dataclass
class Answer:
    status: int
    headers: http.client.HTTPMessage
    text: str

    def event(self):
        """The data of the first event of a stream."""
        return json.loads(re.search(r"^data: ?(.*)$", self.text, re.MULTILINE).group(1))


class Server:
    def __init__(self, binary, directory):
        environment = {name: value for name, value in os.environ.items() if not name.startswith(("SIDELOCK_", "OTEL_"))}
        self.log = open(f"{directory}/log", "ab")
        self.process = subprocess.Popen(
            [binary, "dev", "--http", "127.0.0.1:0"], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=self.log,
            text=True, env=environment | {"TMPDIR": directory}, start_new_session=True,
        )
        self.port = None
        self.streams = []  # open until the server stops, because later requests refer to them

    def __enter__(self):
        # The line with the address comes when the server is ready.
        for line in self.process.stdout:
            if found := re.search(r"http://(?:localhost|127\.0\.0\.1):([0-9]+)", line):
                self.port = int(found.group(1))
                return self
        raise RuntimeError("sidelock dev ended before it printed its address")

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()
        self.process.stdout.close()
        self.log.close()
        for stream in self.streams:
            stream.close()
        with open(self.log.name, errors="replace") as log:
            if panics := [line for line in log if "panicked" in line]:
                raise RuntimeError(f"sidelock dev panicked: {''.join(panics)}")

    def send(self, method, path, headers, body=None):
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=TIMEOUT)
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
