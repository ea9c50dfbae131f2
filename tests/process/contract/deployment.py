"""The processes of one column of the table: one cluster or a fleet of two, two sidecars and a collector."""

import contextlib
import functools
import json
import os

import pykit
from collector import Collector
from pykit.production import NAME_PREFIX, TEAM, TEAM_RULES, Credentials, ProductionCluster

PATIENCE = 20.0  # seconds; only a cell that fails waits for so long
WAITERS_MAX = 6
CLAIMS_MAX = 2
TTL_MS = 120_000  # longer than any cell takes
POLICIES = [
    {
        "prefix": f"{NAME_PREFIX}app/",
        "owner": "team-contract",
        "ttl_ms": {"default": 30_000, "max": TTL_MS},
        "max_hold_ms": 600_000,
        "max_wait_ms": TTL_MS,
        "max_waiters": WAITERS_MAX,
        "wait_budget_ms": 100,
    },
    {"prefix": f"{NAME_PREFIX}quota/", "max_claims": CLAIMS_MAX},
]

eventually = functools.partial(pykit.eventually, seconds=PATIENCE, pause=0.01, pause_max=0.25)


class Deployment(contextlib.ExitStack):
    """Sidecars and operators know `first_node`. In a fleet, another cluster serves the locks: that of `serving_node`.

    The settings are those of production. The sidecars `a` and `b` belong to one team; `a` has a token, and `b` a certificate.
    """

    def __init__(self, binary, directory, sidecar_options):
        super().__init__()
        self.binary, self.directory, self.sidecar_options = binary, directory, sidecar_options

    def start(self, is_fleet, has_policy, rules=TEAM_RULES):
        self.has_policy, self.rules = has_policy, rules
        self.credentials = Credentials(self.binary, f"{self.directory}/tls")
        self.collector = self.enter_context(Collector())
        self.callback(self.collector.shutdown)
        self.main = self.start_cluster("main")
        serving = self.start_cluster("eu") if is_fleet else self.main
        self.first_node, self.serving_node = self.main.nodes[1], serving.nodes[1]
        if has_policy:
            self.operate("policies", "apply", "-", stdin=json.dumps({"policies": POLICIES}))
        if is_fleet:
            self.main.add_to_fleet(serving, "--own-name", "main", serving=["{eu}"])
        self.a, self.b = self.new_sidecar("pod-a"), self.start_sidecar(self.main.add_machine, "pod-b")

    def new_sidecar(self, name, session_ttl="60s", team=TEAM):
        return self.start_sidecar(functools.partial(self.main.add_pod, team=team), name, session_ttl)

    def start_sidecar(self, add, name, session_ttl="60s"):
        flags = ["--session-ttl", session_ttl, "--drain-timeout", "60s", *self.sidecar_options]
        sidecar = add(name, *flags, serves_redis=True)
        sidecar.start()
        sidecar.wait_until_ready()
        return sidecar

    def start_cluster(self, name):
        tracing = {"OTEL_EXPORTER_OTLP_TRACES_ENDPOINT": self.collector.url, "OTEL_BSP_SCHEDULE_DELAY": "200",
                   "OTEL_TRACES_SAMPLER": "always_on"}
        cluster = self.enter_context(ProductionCluster(
            self.binary, f"{self.directory}/{name}", self.credentials, rules=self.rules, size=1, env=os.environ | tracing))
        cluster.start()
        return cluster

    def operate(self, *arguments, stdin=""):
        """Runs a command of an operator. A new cluster refuses some until it has set its table version."""
        return eventually(lambda: self.first_node.run(*arguments, stdin=stdin, code=None), lambda done: done.returncode == 0).stdout
