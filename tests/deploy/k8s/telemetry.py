"""The chart's values send the spans of nodes and injected sidecars to an HTTPS endpoint, with headers from a secret.

The endpoint only records requests. tests/deploy/collector judges the spans with a real Collector.
"""

import http.server
import ssl
import threading

from cluster import wait_for
from helm import NAMESPACE

PORT = 4318
VALUES = ["--set", f"telemetry.otlpEndpoint=https://$(HOST_IP):{PORT},telemetry.headersSecret=otlp,telemetry.env.OTEL_BSP_SCHEDULE_DELAY=200"]


class Recorder(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        self.server.exports.append((self.headers["authorization"], self.rfile.read(int(self.headers["content-length"]))))
        self.send_response(200)
        self.send_header("content-length", "0")
        self.end_headers()

    def log_message(self, *_):
        pass


def listen(world):
    """Starts the endpoint. Returns Helm's arguments for it."""
    certificates = world.control_plane.certificates
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*certificates.leaf("collector", "collector", addresses=[world.address]))
    server = http.server.ThreadingHTTPServer((world.address, PORT), Recorder)
    server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
    world.exports = server.exports = []
    threading.Thread(target=server.serve_forever, daemon=True).start()
    create_secret(world, NAMESPACE)
    return [*VALUES, "--set-file", f"telemetry.ca={certificates.ca}"]


def create_secret(world, namespace):
    world.kubectl("create", "secret", "generic", "otlp", "--namespace", namespace, f"--from-literal=headers=authorization=Bearer {namespace}")


def check(world):
    """Looks at what the part `claims` has caused."""
    for what, key, instance, span in (
        ("a node sends spans with its key", f"Bearer {NAMESPACE}", f"{NAMESPACE}.sidelock-core-", "lock.operation"),
        ("a sidecar sends spans with the key of its namespace", "Bearer shop", "shop.mine.sidelock", "lock.acquire"),
        ("a sidecar runs in a namespace without the secret", None, "bank.elsewhere.sidelock", "lock.acquire"),
    ):
        def keys(instance=instance, span=span):
            return {sent for sent, body in list(world.exports) if instance.encode() in body and span.encode() in body}

        world.report.ok(what, wait_for(what, keys) == {key}, str(keys()))
    world.report.ok("all references to variables are expanded", not any(b"$(POD_" in body or b"$(NODE_" in body for _, body in world.exports))
