"""Certificate authorities of the test's own, and HTTPS servers that pods and the API server can call."""

import contextlib
import http.server
import json
import ssl
import threading

from harness.commands import run
from harness.machines import TEST_ADDRESS

NEW_CERTIFICATE = ("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "30")


class Authority:
    def __init__(self, folder):
        self.folder = folder
        run(*NEW_CERTIFICATE, "-subj", f"/CN={folder.name}", "-keyout", "ca.key", "-out", "ca.crt", cwd=folder)
        self.pem = (folder / "ca.crt").read_bytes()

    def issue(self, common_name, *names):
        """Returns the paths of certificate and key. `names` are like `DNS:localhost` and `IP:127.0.0.1`."""
        certificate, key = (self.folder / f"{common_name}.{it}" for it in ("crt", "key"))
        run(
            *NEW_CERTIFICATE, "-subj", f"/CN={common_name}", "-keyout", key, "-out", certificate, "-CA", "ca.crt", "-CAkey", "ca.key",
            "-addext", "basicConstraints=CA:FALSE", "-addext", f"subjectAltName={','.join(names)}", cwd=self.folder,
        )
        return certificate, key


class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        answer = self.server.respond(self.headers, self.rfile.read(int(self.headers["content-length"])))
        body = b"" if answer is None else json.dumps(answer).encode()
        self.send_response(200)
        if body:
            self.send_header("content-type", "application/json")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


@contextlib.contextmanager
def https_server(certificate_and_key, respond):
    """Answers each POST with the JSON that `respond(headers, body)` returns. Yields the port."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*certificate_and_key)
    with http.server.ThreadingHTTPServer((TEST_ADDRESS, 0), Handler) as server:
        server.respond = respond
        server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server.server_port
        finally:
            server.shutdown()
