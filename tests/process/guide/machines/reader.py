"""An operator who follows the manual line by line, as "How to read the steps" in docs/operate/maintenance.md describes."""

import json
import os
import re
import shlex
import shutil

import pages
from copies import Wrong, same
from hosts import OWN
from pykit import Process, clean_environment, run, wait_for

CLUSTER, MAINTENANCE, BACKUP = (f"{pages.ROOT}/docs/operate/{page}.md" for page in ("cluster", "maintenance", "backup"))
# The words after "repeat until", and what the output must then match.
CONDITIONS = {
    r"node (\d) is an applicant": r"(?m)^ {0} +applicant ",
    r"node (\d) has a LAG near 0": r"(?m)^ {0} +learner +up +\d+ +\d\d? ",
    r"node (\d) has the address (\S+)": r"(?m)^ {0} +voter .* {1} ",
    r"there is a leader": r"(?m)^ \d +voter +leader ",
    r"it lists a CA, and no setting differs": r"(?s)\A(?!.* differs: ).*\nCA ",
    r"no line has that fingerprint": r"(?s)\A(?!.*{previous})",
}


def options_of(command):
    """The flags after `sidelock core` or `sidelock sidecar`, with their values."""
    words = [it for it in shlex.split(command.replace("\\\n", ""))[2:] if it != "..."]
    return dict(zip(words[::2], words[1::2], strict=True))


def words_of(options):
    return [word for pair in options.items() for word in pair]


def host_of(node):
    return f"core-{node}.example"


class Reader:
    """A node is known by the part of its host name that differs: 1 for core-1.example."""

    def __init__(self, hosts):
        self.hosts, self.options, self.running = hosts, {}, {}
        self.server_env = clean_environment(PATH=f"{hosts.programs}:{os.environ['PATH']}")
        self._env, self._previous_output = self.server_env, ""
        self._node_options, self.sidecar_options = map(options_of, pages.steps(CLUSTER, "Starting a cluster"))

    def shell(self, script, host=OWN, code=0):
        return run(*self.hosts.launcher(host), "bash", "-euo", "pipefail", "-c", script, env=self._env, code=code)

    def export(self, script):
        self._env = dict(it.split("=", 1) for it in self.shell(f"{script}\nenv -0").stdout.split("\0") if it)

    def status(self, node=None):
        """As this node sees it, or the node of the operator's variables. Empty if there is no response."""
        url = f"--core-url https://{host_of(node)}:5627" if node else ""
        return json.loads(self.shell(f"sidelock cluster status --json {url}", code=None).stdout or "{}")

    def found_cluster(self, size):
        """Follows docs/operate/cluster.md with the first `size` of its nodes."""
        self.shell(pages.only_block(CLUSTER, "sh", "Certificates and rules"))
        self.shell("cp tls/ca.pem tls/cart.pem tls/cart-key.pem /etc/sidelock")
        self.export(pages.commands(CLUSTER, "Connect as an operator")[0])
        peers = ",".join(self._node_options["--peers"].split(",")[:size])
        for node in range(1, size + 1):
            self.shell(f"scp tls/ca.pem tls/core.pem tls/core-key.pem {host_of(node)}:/etc/sidelock")
            self.hosts.path(host_of(node), "/etc/sidelock/rules.yaml").write_text(pages.only_block(CLUSTER, "yaml"))
            self.start(node, {"--node-id": str(node), "--peers": peers})
        for node in self.running:
            self.wait_until_ready(node)

    def start(self, node, changes):
        """Restarts a node that runs, and waits until it is ready again."""
        is_restart = node in self.running
        if is_restart:
            self.stop(node)
        self.options[node] = self.options.get(node, self._node_options) | changes
        command = [*self.hosts.launcher(host_of(node)), "sidelock", "core", *words_of(self.options[node])]
        self.running[node] = Process(f"node {node}", command, f"core-{node}.log", self.server_env)
        self.running[node].start()
        if is_restart:
            self.wait_until_ready(node)

    def stop(self, node):
        same(f"the exit code of node {node}", self.running.pop(node).terminate(), 0)

    def wait_until_ready(self, node):
        probe = f'curl -fsS --max-time 5 --cacert "$SIDELOCK_TLS_CA" https://{host_of(node)}:5627/readyz'
        self.running[node].wait_for("readiness", lambda: self.shell(probe, code=None).returncode == 0)

    def lose_disks(self, *nodes):
        """The service manager then starts the nodes with unchanged options."""
        for node in nodes:
            self.running.pop(node).kill()
            shutil.rmtree(self.hosts.path(host_of(node), self.options[node]["--data-dir"]))
        for node in nodes:
            self.start(node, {})

    def follow(self, blocks, places, check=lambda: None):
        """`places` has the nodes that each comment such as "on each new node" means. `check` runs after each command."""
        for block in blocks:
            for part in re.split(r"(?m)^(?=# )", block.replace("\\\n", "")):
                place = re.match(r"# (on|for) (.*)\n", part)
                lines = part.splitlines()[bool(place):]
                for node in places[place[2]] if place else [None]:
                    for line in lines:
                        self._run(re.sub(r"\bN\b", str(node), line), node if place and place[1] == "on" else None)
                        check()

    def _run(self, line, node):
        print(f"{host_of(node) if node else ''}$ {line}", flush=True)
        command, _, condition = line.partition("# repeat until ")
        if condition:
            self._repeat(command, condition)
        elif line.startswith("sidelock core ..."):
            self.start(node, options_of(line))
        elif re.fullmatch(r"systemctl (stop|disable --now) sidelock-core", line):
            self.stop(node)
        elif line.startswith("export "):
            self.export(line)
        else:
            self._previous_output = self.shell(line, host_of(node) if node else OWN).stdout.strip()

    def _repeat(self, command, condition):
        for words, output in CONDITIONS.items():
            if found := re.fullmatch(words, condition):
                pattern = output.format(*found.groups(), previous=re.escape(self._previous_output))
                break
        else:
            raise Wrong(f"unknown condition: {condition}")
        wait_for(f"this: {condition}", lambda: self.shell(command, code=None),
                 lambda done: done.returncode == 0 and re.search(pattern, done.stdout), pause=0.2)
