"""Two clusters with TLS and access rules, a sidecar, and the ways in which an operator reaches them."""

import contextlib
import http.client
import json
import os
import pathlib
import socket
import ssl
import subprocess
import tempfile
import time

from demo_cluster import demo

PATIENCE = 60.0  # seconds; only a test that fails waits for so long
# The nodes have no rights, so a forwarded change succeeds only with those of its operator.
RULES = [
    {"identities": ["app"], "prefixes": [""], "may": ["read", "claim"]},
    {"identities": ["ops"], "prefixes": [""], "may": ["read", "break", "admin"]},
    {"identities": ["dba"], "prefixes": ["db/"], "may": ["read", "break"]},
]
ONLY_IN_MAIN = {"identities": ["dba"], "prefixes": ["cache/"], "may": ["read", "break"]}


def eventually(observe, accept=bool):
    deadline = time.monotonic() + PATIENCE
    while not accept(seen := observe()):
        assert time.monotonic() < deadline, f"still {seen!r}"
        time.sleep(0.1)
    return seen


class Node:
    def __init__(self, fleet, rules, *options, joins=None):
        self.fleet, self.grpc, self.http = fleet, fleet.new_address(), fleet.new_address()
        home = pathlib.Path(tempfile.mkdtemp(dir=fleet.directory))
        (home / "rules").write_text(json.dumps({"rules": rules}))
        place = ["--node-id", "2", "--join", joins.grpc] if joins else ["--node-id", "1", "--peers", f"1={self.grpc}"]
        self.part = fleet.spawn(home / "log", "core", "--data-dir", home / "data", "--grpc", self.grpc, "--http", self.http,
                                "--rules", home / "rules", *place, *fleet.tls("core"), *options)

    def wait_until_ready(self):
        def is_ready():
            with contextlib.suppress(OSError):
                return self.call("GET", "/readyz")[0] == 200 and self.call("GET", "/v1/cluster")[1].get("table_version")
        eventually(is_ready)

    @contextlib.contextmanager
    def down(self):
        self.part.kill()
        try:
            yield
        finally:
            self.part.start()
            self.wait_until_ready()

    def call(self, method, path, body=None, who="ops", headers=()):
        """The status, the body and the headers."""
        _, certificate, _, key, _, authority = self.fleet.tls(who)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(authority)
        context.load_cert_chain(certificate, key)
        with contextlib.closing(http.client.HTTPSConnection(self.http, context=context, timeout=PATIENCE)) as connection:
            connection.request(method, path, body and json.dumps(body), {"content-type": "application/json", **dict(headers)})
            response = connection.getresponse()
            text = response.read().decode()
        return response.status, json.loads(text) if text.startswith("{") else text, response.headers

    def rules(self, kind):
        return {it["prefix"]: it for it in self.call("GET", f"/v1/{kind}")[1]["items"]}

    def arguments(self, who="ops"):
        return ["--core-url", f"https://{self.http}", *self.fleet.tls(who)]

    def run(self, *arguments, who="ops", **options):
        return self.fleet.run(*arguments, *self.arguments(who), **options)


class SecureFleet(contextlib.ExitStack):
    """`eu` serves the tag {eu}. Its second node is a learner: that redirects like a follower, but no election disturbs a test."""

    def start(self, binary):
        self.binary, self.directory = binary, self.enter_context(tempfile.TemporaryDirectory(prefix="sidelock-operators-"))
        nowhere = f"http://{self.new_address()}"
        self.environment = {**os.environ, "SIDELOCK_URL": nowhere, "SIDELOCK_CORE_URL": nowhere, "TERM": "xterm"}
        self.run("certs", "--out", f"{self.directory}/tls", "--host", "127.0.0.1", "--sidecar", "app,ops,dba")
        self.main, self.eu = Node(self, [*RULES, ONLY_IN_MAIN]), Node(self, RULES)
        self.learner = Node(self, RULES, joins=self.eu)
        self.main.wait_until_ready()
        self.eu.wait_until_ready()
        eventually(lambda: self.eu.run("cluster", "add", "2", code=None), lambda done: done.returncode == 0)
        self.learner.wait_until_ready()
        self.main.run("fleet", "add", f"eu={self.eu.http}")
        self.main.run("fleet", "move", "{eu}", "--to", "eu")
        self.sidecar = self.new_address()
        self.spawn(f"{self.directory}/sidecar.log", "sidecar", "--core", self.main.grpc, "--http", self.sidecar, *self.tls("app"))
        eventually(lambda: demo.get(self.sidecar, "/readyz"))

    def tls(self, who):
        files = f"{self.directory}/tls"
        return ["--tls-cert", f"{files}/{who}.pem", "--tls-key", f"{files}/{who}-key.pem", "--tls-ca", f"{files}/ca.pem"]

    def new_address(self):
        """The socket never listens. It keeps the port while its process is down."""
        reserved = self.enter_context(socket.socket())
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{reserved.getsockname()[1]}"

    def spawn(self, log, *arguments):
        part = demo.Part(arguments[0], [self.binary, *arguments], log)
        part.start()
        self.callback(part.kill)
        return part

    def run(self, *arguments, code=0, stdin=""):
        done = subprocess.run([self.binary, *arguments], env=self.environment, input=stdin, capture_output=True, text=True,
                              timeout=3 * PATIENCE, check=False)
        assert code in (None, done.returncode), done
        return done
