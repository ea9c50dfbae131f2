"""The processes of one column of the table: one cluster or a fleet of two, two sidecars and a collector."""

import contextlib
import http.client
import json
import os
import re
import socket
import subprocess
import time

from collector import Collector
from demo_cluster import call, demo, read

PATIENCE = 20.0  # seconds; only a cell that fails waits for so long
WAITERS_MAX = 6
CLAIMS_MAX = 2
TTL_MS = 120_000  # longer than any cell takes
POLICIES = [
    {
        "prefix": "app/",
        "owner": "team-contract",
        "ttl_ms": {"default": 30_000, "max": TTL_MS},
        "max_hold_ms": 600_000,
        "max_wait_ms": TTL_MS,
        "max_waiters": WAITERS_MAX,
        "wait_budget_ms": 100,
    },
    {"prefix": "quota/", "max_claims": CLAIMS_MAX},
]


def eventually(observe, accept=bool):
    """Repeats an observation until it is accepted, and returns it."""
    deadline = time.monotonic() + PATIENCE
    pause = 0.01
    while not accept(seen := observe()):
        assert time.monotonic() < deadline, f"still {seen!r}"
        time.sleep(pause)
        pause = min(2 * pause, 0.25)
    return seen


class Node:
    """A cluster of one node."""

    def __init__(self, deployment, name):
        self.grpc, self.http = deployment.new_address(), deployment.new_address()
        self.part = deployment.start_process(name, [
            "core", "--node-id", "1", "--data-dir", f"{deployment.directory}/{name}",
            "--grpc", self.grpc, "--http", self.http, "--peers", f"1={self.grpc}",
        ])

    def wait_until_ready(self):
        demo.wait_for(self.part.name, lambda: demo.get(self.http, "/readyz"))


class Sidecar:
    def __init__(self, deployment, name, session_ttl):
        self.name, self.http, self.redis = name, deployment.new_address(), deployment.new_address()
        self.part = deployment.start_process(name, [
            "sidecar", "--core", deployment.first_node.grpc, "--http", self.http, "--redis", self.redis,
            "--identity", name, "--operator-routes", "--state-dir", f"{deployment.directory}/{name}",
            "--session-ttl", session_ttl, "--drain-timeout", "60s", *deployment.sidecar_options,
        ])

    def wait_until_ready(self):
        demo.wait_for(self.name, lambda: demo.get(self.http, "/readyz"))

    def restart(self):
        self.part.kill()
        self.part.start()
        self.wait_until_ready()

    def call(self, method, path, body=None, headers=()):
        return call(self.http, method, path, body, headers)

    def read(self, path):
        return read(self.http, path)

    def metric(self, series):
        with contextlib.closing(http.client.HTTPConnection(self.http, timeout=PATIENCE)) as connection:
            connection.request("GET", "/metrics")
            found = re.search(rf"^{re.escape(series)} (\S+)", connection.getresponse().read().decode(), re.MULTILINE)
        return float(found[1]) if found else 0.0


class Deployment(contextlib.ExitStack):
    """Sidecars and operators know `first_node`. In a fleet, another cluster serves the locks: that of `serving_node`."""

    def __init__(self, binary, directory, sidecar_options):
        super().__init__()
        self.binary, self.directory, self.sidecar_options = binary, directory, sidecar_options

    def start(self, is_fleet, has_policy):
        os.mkdir(self.directory)
        self.has_policy = has_policy
        self.collector = self.enter_context(Collector())
        self.callback(self.collector.shutdown)
        self.first_node = Node(self, "main")
        self.serving_node = Node(self, "eu") if is_fleet else self.first_node
        self.first_node.wait_until_ready()
        self.serving_node.wait_until_ready()
        if has_policy:
            self.operate("policies", "apply", "-", stdin=json.dumps({"policies": POLICIES}))
        if is_fleet:
            self.operate("fleet", "add", f"eu={self.serving_node.http}", "--own-name", "main")
            self.operate("fleet", "move", "{eu}", "--to", "eu")
        self.a, self.b = self.new_sidecar("pod-a"), self.new_sidecar("pod-b")

    def new_sidecar(self, name, session_ttl="60s"):
        sidecar = Sidecar(self, name, session_ttl)
        sidecar.wait_until_ready()
        return sidecar

    def new_address(self):
        """The socket never listens. It keeps the port from other columns while its process restarts."""
        reserved = self.enter_context(socket.socket())
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{reserved.getsockname()[1]}"

    def start_process(self, name, arguments):
        tracing = [f"OTEL_EXPORTER_OTLP_TRACES_ENDPOINT={self.collector.url}", "OTEL_BSP_SCHEDULE_DELAY=200",
                   "OTEL_TRACES_SAMPLER=always_on"]
        part = demo.Part(name, ["env", *tracing, self.binary, *arguments], f"{self.directory}/{name}.log")
        part.start()
        self.callback(part.kill)
        return part

    def operate(self, *arguments, stdin=""):
        """Runs a command of an operator. A new cluster refuses some until it has set its table version."""
        command = [self.binary, *arguments, "--core-url", f"http://{self.first_node.http}"]
        return eventually(
            lambda: subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=60, check=False),
            lambda done: done.returncode == 0,
        ).stdout
