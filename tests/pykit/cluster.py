"""A cluster and its sidecars, as processes on this machine."""

import json
import os
from pathlib import Path

from .processes import reserve_address
from .servers import Node, Sidecar
from .waiting import wait_for


class Cluster:
    """Nothing runs before `start`. The end of a `with` block kills all processes, and leaves their files in `directory`.

    binary    the program, or a list with one for each node; other processes then get the first
    size      the number of founding nodes
    sidecars  the number of sidecars with default settings, named pod-1, pod-2, ...; `add_sidecar` adds others
    flags     more flags for each node
    env       the whole environment of each process; default: that of the test
    tls       Certificates; default: plaintext
    rules     access rules: a list, or the text of a file
    route     maps a founding node's address to the one that nodes and sidecars call, such as that of a relay

    In a fleet, the cluster has the name of its directory.
    """

    def __init__(self, binary, directory, *, size=3, sidecars=0, flags=(), env=None, tls=None, rules=None, route=None):
        binaries = binary if isinstance(binary, list) else [binary] * size
        self.binary = binaries[0] if binaries else binary
        self.directory, self.name = Path(directory), Path(directory).name
        self.nodes, self.sidecars = {}, []
        self._flags, self._env, self._tls = [*flags, *(tls.flags("core") if tls else [])], env, tls
        self.directory.mkdir(parents=True, exist_ok=True)
        if rules is not None:
            file = self.directory / "rules.yaml"
            file.write_text(rules if isinstance(rules, str) else json.dumps({"rules": rules}))
            self._flags += ["--rules", str(file)]
        founders = {number: reserve_address() for number in range(1, size + 1)}
        self._routes = {grpc: route(grpc) if route else grpc for grpc in founders.values()}
        peers = ",".join(f"{number}={self._routes[grpc]}" for number, grpc in founders.items())
        for (number, grpc), program in zip(founders.items(), binaries, strict=True):
            self.add_node(number, "--peers", peers, grpc=grpc, binary=program)
        for number in range(1, sidecars + 1):
            self.add_sidecar(f"pod-{number}")

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.kill()

    def add_node(self, number, *flags, binary=None, grpc=None, http=None):
        """Returns a node that has not started. `flags` must have `--peers` or `--join`. Kills an earlier node of this number."""
        if number in self.nodes:
            self.nodes[number].kill()
        grpc, http, data = grpc or reserve_address(), http or reserve_address(), f"{self.directory}/data-{number}"
        command = [binary or self.binary, "core", "--node-id", str(number), "--data-dir", data, "--grpc", grpc, "--http", http]
        # Without this variable, empty nodes wait for some seconds before they found a cluster.
        env = {**(os.environ if self._env is None else self._env), "SIDELOCK_THROWAWAY_CLUSTER": "1"}
        self.nodes[number] = Node(number, [*command, *self._flags, *flags], f"{self.directory}/core-{number}.log", env,
                                  http=http, grpc=grpc, data=data, tls=self._tls)
        return self.nodes[number]

    def add_sidecar(self, name, *flags, core=None, name_prefix=None, keeps_state=False, serves_redis=False, credential_flags=None):
        """Returns a sidecar that has not started. `name` is its identity; with TLS, it names its certificate.
        `core` lists the addresses that the sidecar calls; default: those of all nodes.
        `credential_flags` replace the flags for the identity or certificate."""
        http, redis = reserve_address(), reserve_address() if serves_redis else None
        core = core or [self._routes.get(node.grpc, node.grpc) for node in self.nodes.values()]
        command = [self.binary, "sidecar", "--core", ",".join(core), "--http", http, *flags]
        command += credential_flags or (self._tls.flags(name) if self._tls else ["--identity", name])
        if name_prefix:
            command += ["--name-prefix", name_prefix]
        if keeps_state:
            command += ["--state-dir", f"{self.directory}/state-{name}"]
        if redis:
            command += ["--redis", redis]
        self.sidecars.append(Sidecar(name, command, f"{self.directory}/{name}.log", self._env, http=http, redis=redis))
        return self.sidecars[-1]

    def start(self):
        """Starts the processes that have never run. Waits until these nodes are ready, and these sidecars have sessions."""
        nodes = [it for it in self.nodes.values() if not it.process]
        sidecars = [it for it in self.sidecars if not it.process]
        for server in (*nodes, *sidecars):
            server.start()
        for node in nodes:
            node.wait_until_ready()
        for sidecar in sidecars:
            sidecar.wait_for_session()
            sidecar.wait_until_normal()

    def add_to_fleet(self, other, *flags, addresses=None, serving=()):
        """Runs `sidelock fleet add` with `flags`, and moves the slots of the names in `serving` to the other cluster.
        `addresses` are those under which the fleet knows that cluster; default: those of all its nodes."""
        for cluster in (self, other):
            cluster.wait_for_leader().wait_for_table_version()
        self.nodes[1].run("fleet", "add", f"{other.name}={','.join(addresses or other.nodes_http)}", *flags)
        for name in serving:
            self.nodes[1].run("fleet", "move", name, "--to", other.name)

    @property
    def nodes_http(self):
        return [node.http for node in self.nodes.values()]

    @property
    def sidecars_http(self):
        return [sidecar.http for sidecar in self.sidecars]

    def others(self, node):
        return [it for it in self.nodes.values() if it is not node]

    def leader(self):
        """The node that reports itself as the leader, or None."""
        for number, node in self.nodes.items():
            status = node.get("/v1/cluster")
            if status.get("node") == status.get("leader") == number:
                return node
        return None

    def wait_for_leader(self):
        return wait_for("a leader", self.leader)

    def status(self):
        """The cluster as its leader sees it."""
        return wait_for("the leader's status", lambda: self.wait_for_leader().get("/v1/cluster"))

    def kill(self):
        for server in (*self.sidecars, *self.nodes.values()):
            server.kill()
