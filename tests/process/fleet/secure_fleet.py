"""Two clusters with TLS and access rules, and a sidecar."""

import contextlib
import os
import tempfile

from pykit import Certificates, Cluster, eventually, reserve_address, run

# The nodes have no rights, so a forwarded change succeeds only with those of its operator.
RULES = [
    {"identities": ["app"], "prefixes": [""], "may": ["read", "claim"]},
    {"identities": ["ops"], "prefixes": [""], "may": ["read", "break", "admin"]},
    {"identities": ["dba"], "prefixes": ["db/"], "may": ["read", "break"]},
]
ONLY_IN_MAIN = {"identities": ["dba"], "prefixes": ["cache/"], "may": ["read", "break"]}


class SecureFleet(contextlib.ExitStack):
    """`eu` serves the tag {eu}. Its second node is a learner: that redirects like a follower, but no election disturbs a test."""

    def start(self, binary):
        self.binary, self.directory = binary, self.enter_context(tempfile.TemporaryDirectory(prefix="sidelock-operators-"))
        nowhere = f"http://{reserve_address()}"
        self.environment = {**os.environ, "SIDELOCK_URL": nowhere, "SIDELOCK_CORE_URL": nowhere, "TERM": "xterm"}
        self.run("certs", "--out", f"{self.directory}/tls", "--host", "127.0.0.1", "--sidecar", "app,ops,dba")
        main, eu = self.start_cluster("main", [*RULES, ONLY_IN_MAIN]), self.start_cluster("eu", RULES)
        self.main, self.eu = main.nodes[1], eu.nodes[1]
        self.learner = eu.add_node(2, "--join", self.eu.grpc)
        self.learner.start()
        eventually(lambda: self.eu.run("cluster", "add", "2", code=None), lambda done: done.returncode == 0)
        self.learner.wait_for_table_version()
        main.add_to_fleet(eu, addresses=[self.eu.http], serving=["{eu}"])
        self.sidecar = main.add_sidecar("app").http
        main.start()

    def start_cluster(self, name, rules, *flags):
        tls = Certificates(f"{self.directory}/tls", operator="ops")
        cluster = Cluster(self.binary, f"{self.directory}/{name}", size=1, flags=flags, env=self.environment, tls=tls, rules=rules)
        self.enter_context(cluster).start()
        cluster.nodes[1].wait_for_table_version()
        return cluster

    def run(self, *arguments, **options):
        return run(self.binary, *arguments, env=self.environment, **options)
