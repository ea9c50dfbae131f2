"""Receives spans over OTLP/HTTP, in place of a collector."""

import http.server
import threading


def varint(data, at):
    value = shift = 0
    while True:
        value |= (data[at] & 0x7F) << shift
        at, shift = at + 1, shift + 7
        if data[at - 1] < 0x80:
            return value, at


def fields(message, number, *path):
    """The strings or messages at a path of field numbers in a protobuf message."""
    at = 0
    while at < len(message):
        key, at = varint(message, at)
        if key & 7 == 0:
            _, at = varint(message, at)
        elif key & 7 == 2:
            size, at = varint(message, at)
            value, at = message[at : at + size], at + size
            if key >> 3 == number:
                yield from fields(value, *path) if path else [value]
        else:
            at += {1: 8, 5: 4}[key & 7]


def text(message, *path):
    return next(fields(message, *path), b"").decode()


class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        size = int(self.headers["content-length"])
        body = self.rfile.read(size)
        if len(body) == size:  # a killed sidecar sends less
            self.server.bodies.append(body)
        self.send_response(200)
        self.send_header("content-length", "0")
        self.end_headers()

    def log_message(self, *_):
        pass


class Collector(http.server.ThreadingHTTPServer):
    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.bodies = []
        self.url = f"http://127.0.0.1:{self.server_port}/v1/traces"
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def spans(self, name):
        """The text attributes of each span with this name. The numbers are those of OTLP's trace.proto."""
        spans = [span for body in self.bodies for span in fields(body, 1, 2, 2) if text(span, 5) == name]
        return [{text(pair, 1): text(pair, 2, 1) for pair in fields(span, 9)} for span in spans]
