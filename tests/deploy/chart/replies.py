"""A request handler that answers in JSON and logs nothing."""

import http.server
import json


class Handler(http.server.BaseHTTPRequestHandler):
    """Subclasses add `do_GET` or `do_POST`."""

    def reply(self, code, body):
        text = json.dumps(body).encode()
        self.send_response(code)
        self.send_header("content-type", "application/json")
        self.send_header("content-length", str(len(text)))
        self.end_headers()
        self.wfile.write(text)

    def log_message(self, *_):
        pass
