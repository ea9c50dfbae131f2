"""The servers of Sidelock as processes: a node, a sidecar, and `sidelock dev`."""

import contextlib
import json
import re
from pathlib import Path

from .client import call, exchange, get, read
from .processes import Process, clean_environment, run
from .waiting import WAIT_SECONDS


class Server(Process):
    """`http` is the address of its API, and `tls` has the Certificates if that API needs them."""

    def __init__(self, name, command, log, env=None, *, http, tls=None):
        super().__init__(name, command, log, env)
        self.http, self.tls = http, tls

    @property
    def url(self):
        return f"{'https' if self.tls else 'http'}://{self.http}"

    def call(self, method, path, body=None, headers=()):
        return call(self.http, method, path, body, headers, tls=self.tls and self.tls.context())

    def read(self, path):
        return read(self.http, path, tls=self.tls and self.tls.context())

    def get(self, path):
        """The JSON of a GET, or an empty dict if it fails."""
        return get(self.http, path, tls=self.tls and self.tls.context()) or {}

    def metric(self, series):
        _, text, _ = exchange(self.http, "GET", "/metrics", tls=self.tls and self.tls.context())
        found = re.search(rf"^{re.escape(series)} (\S+)", text, re.MULTILINE)
        return float(found[1]) if found else 0.0

    def wait_until_ready(self):
        self.wait_for("readiness", lambda: self.get("/readyz"))

    def restart(self):
        self.kill()
        self.start()
        self.wait_until_ready()


class Node(Server):
    """With TLS, `who` names the certificate of a request or command."""

    def __init__(self, number, command, log, env, *, http, grpc, data, tls):
        super().__init__(f"node {number}", command, log, env, http=http, tls=tls)
        self.number, self.grpc, self.data = number, grpc, data

    def wait_for_table_version(self):
        """A new cluster refuses some commands until it has set its table version."""
        self.wait_for("the table version", lambda: self.get("/readyz") and self.get("/v1/cluster").get("table_version"))

    @contextlib.contextmanager
    def down(self):
        self.kill()
        try:
            yield
        finally:
            self.start()
            self.wait_for_table_version()

    def request(self, method, path, body=None, headers=(), who=None):
        """Returns the status, the JSON or text, and the headers."""
        status, text, fields = exchange(self.http, method, path, body, headers, WAIT_SECONDS, self.tls and self.tls.context(who))
        return status, json.loads(text) if text.startswith("{") else text, fields

    def arguments(self, who=None):
        """The flags with which a command reaches this node."""
        return ["--core-url", self.url, *(self.tls.flags(who) if self.tls else [])]

    def run(self, *arguments, who=None, **options):
        """Runs a command of an operator, with the node's binary and environment."""
        return run(self.command[0], *arguments, *self.arguments(who), env=self.env, **options)


class Sidecar(Server):
    """A ProductionCluster sets `identity` to the text that views show, and `admin` to the address of probes and metrics."""

    def __init__(self, name, command, log, env=None, *, http, redis=None):
        super().__init__(name, command, log, env, http=http)
        self.redis, self.identity, self.admin = redis, None, None

    def wait_until_normal(self):
        self.wait_for("normal mode", lambda: self.get("/v1/mode").get("mode") == "normal")

    def wait_for_session(self):
        self.wait_for("a session", lambda: any(it.get("session") for it in self.get("/v1/mode").get("sessions", [])))


class DevServer(Sidecar):
    """`sidelock dev`, in a directory of its own. It chooses its port, so `http` is known only after `wait_until_ready`."""

    def __init__(self, binary, directory, *flags):
        command = [binary, "dev", "--http", "127.0.0.1:0", *flags]
        super().__init__("sidelock dev", command, f"{directory}/dev.log", clean_environment(TMPDIR=directory), http=None)
        self.output = Path(directory, "dev.out")

    def start(self, binary=None):
        self.output.unlink(missing_ok=True)
        super().start(binary)

    def wait_until_ready(self):
        """The server prints its address when it is ready."""
        self.http = self.wait_for("the address", lambda: re.search(r"http://(127\.0\.0\.1:\d+)\D", self.output.read_text()))[1]
