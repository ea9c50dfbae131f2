"""Pastes the README, the tutorial, the trial of a fleet and the scripts for functions and CI jobs into a shell, as a new user does.

A `text` or `json` block right after an `sh` block lists lines that the commands must print, in any order. `…` stands for any
text, and tokens and durations may differ. The next block is pasted only when all these lines have appeared. A `console` block of
the tutorial stands for a command that the reader copies from the first terminal.
"""

import contextlib
import os
import re
import signal
import socket
import sys
from pathlib import Path

import oidc_job
import pages
from copies import Copy, Wrong, living, same
from pykit import ROOT, call, clean_environment, lock_path, reserve_port, run, wait_for, watch
from pykit.production import Credentials, ProductionCluster

STEP = re.compile(r"^```(sh|console)\n(.*?)^```\n(?:```(?:text|json)\n(.*?)^```\n)?", re.MULTILINE | re.DOTALL)
VARYING = re.compile(r'…|(?<=token )\d+|(?<="token":)\d+|(?<=_ms":)\d+|[\d.]+ m?s\b')
END_OF_BLOCK = "end of the block"
# Labels of the commands that `sidelock dev --nodes 3` offers. The second one ends each list.
KILL_LEADER, RESTART = "Stop the leader", "Start what has ended"
DEFAULT_ADDRESS = "localhost:5625"
# The ports of the nodes of `sidelock dev --nodes 3`, counted from the sidecar's.
NODE_PORTS = (1, 2, 11, 12, 21, 22)


def steps(page):
    """(language, commands, expected output) of each block of commands."""
    return STEP.findall((ROOT / page).read_text())


def reserve_dev_ports(stack):
    """Returns the sidecar's port. As with `reserve_port`, sockets that never listen keep the ports from other tests."""
    for _ in range(100):
        first = reserve_port()
        with contextlib.suppress(OSError, OverflowError), contextlib.ExitStack() as attempt:
            for offset in NODE_PORTS:
                reserved = attempt.enter_context(socket.socket())
                # In the other order, this would also succeed on a port that another test has reserved.
                reserved.bind(("127.0.0.1", first + offset))
                reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            stack.push(attempt.pop_all())
            return first
    raise Wrong("found no free ports for a cluster")


def shows_holder(node, lock):
    try:
        return bool(call(node, "GET", f"{lock_path(lock)}?consistency=cached")[1].get("holders"))
    except ConnectionError:
        return False


class Terminals(contextlib.ExitStack):
    """The reader's two terminals, in a directory that has `bin/sidelock` as a checkout does."""

    def __init__(self, binary, directory):
        super().__init__()
        Path(directory, "bin").mkdir(parents=True)
        Path(directory, "bin/sidelock").symlink_to(binary)
        self.directory, self.address = directory, f"127.0.0.1:{reserve_dev_ports(self)}"
        self.env = clean_environment(TMPDIR=directory, SIDELOCK_HTTP=self.address, SIDELOCK_URL=f"http://{self.address}")

    def start(self, server_command):
        self.server = Copy("first-terminal", ["bash", "-c", f"exec {server_command}"], self.directory, self.env)
        self.callback(self.server.kill, signal.SIGINT)
        self.server.line("Sidelock is ready")
        # After a failure, this also ends the workers that wait in the background.
        self.shell = Copy("second-terminal", ["bash", "-c", "exec bash -u 2>&1"], self.directory, self.env, has_input=True)
        self.callback(self.shell.kill)

    def paste(self, commands, output):
        missing = [".*".join(map(re.escape, VARYING.split(line))) for line in output.splitlines()]
        self.shell.enter(f"{commands.replace(DEFAULT_ADDRESS, self.address)}printf '\\n{END_OF_BLOCK}: %s\\n' $?")
        missing.append(f"{END_OF_BLOCK}: 0$")
        while missing:
            line = self.shell.line("|".join(f"^{pattern}" for pattern in missing)).string
            missing.remove(next(pattern for pattern in missing if re.match(pattern, line)))

    def wait_for_a_waiter(self):
        watch("a waiter", self.address, lock_path("counter"), lambda lock: lock["queue"])

    def offered(self, label):
        """The newest command that the first terminal has shown beside this label, as far as it has been read."""
        return [line.strip().removeprefix(label).strip() for line in self.server.said if line.strip().startswith(label)][-1] + "\n"

    def kill_leader(self):
        """Copies the command from the first terminal, which must then report another leader."""
        self.server.line(RESTART)
        command = self.offered(KILL_LEADER)
        self.paste(command, "")
        self.server.line(rf"{KILL_LEADER} +(?!{command.strip()}$)kill")
        wait_for("the sidecar to notice", lambda: call(self.address, "GET", "/v1/status")[1]["cores"],
                 lambda nodes: any(not it["connected"] for it in nodes) and any(it["connected"] and it["leader"] for it in nodes))

    def kill_second_node(self):
        """The last node will answer the reads. A reader is slow enough for it to learn of the last commit, but this test is not."""
        first_port = int(self.address.rpartition(":")[2])
        nodes = [f"127.0.0.1:{first_port + offset}" for offset in NODE_PORTS[1::2]]
        wait_for("both nodes to show the holder", lambda: sum(shows_holder(node, "deploy") for node in nodes) == 2)
        self.paste(self.offered(KILL_LEADER), "")
        wait_for("the sidecar to miss the quorum", self.mode, lambda mode: mode.get("reason") == "node-cut-off")

    def restart_nodes(self, output):
        self.paste(self.offered(RESTART), output)
        wait_for("the sidecar to recover", self.mode, lambda mode: mode["mode"] == "normal")

    def mode(self):
        return call(self.address, "GET", "/v1/mode")[1]


def readme(binary, directory):
    """Other stages of CI run the build and the tests. This starts what `make run` starts after the build."""
    (_, first, _), *others = steps("README.md")
    same("the first commands", [line.partition("#")[0].strip() for line in first.splitlines()], ["make run", "make test"])
    server_command = re.search(r"^run: build .*\n\t@exec (.*)", (ROOT / "Makefile").read_text(), re.MULTILINE)[1]
    text = (ROOT / "README.md").read_text()
    same("the version", re.search(r"^Version (\S+)", text, re.MULTILINE)[1], run(binary, "--version").stdout.split()[1])
    with Terminals(binary, directory) as terminals:
        terminals.start(server_command)
        for _, commands, output in others:
            terminals.paste(commands, output)
        program = pages.only_block(ROOT / "README.md", "python")
        env = terminals.env | {"PYTHONPATH": str(ROOT / "clients/python")}
        same("the Python program", run(sys.executable, "-B", "-c", program, env=env).stdout.split()[0], "token")


def tutorial(binary, directory):
    (_, server_command, _), *others = steps("docs/tutorial.md")
    with Terminals(binary, directory) as terminals:
        terminals.start(server_command)
        has_killed = False
        for language, commands, output in others:
            if language == "sh":
                if "1 claim waits" in output:
                    terminals.wait_for_a_waiter()
                terminals.paste(commands, output)
            elif RESTART in commands:
                terminals.restart_nodes(output)
            elif has_killed:
                terminals.kill_second_node()
            else:
                terminals.wait_for_a_waiter()
                terminals.kill_leader()
                has_killed = True


def without_a_sidecar(binary, directory):
    """Both scripts deploy while they hold the lock, and free it. The second one calls the shared sidecar without the proxy."""
    os.mkdir(directory)
    in_the_job, _, shared = pages.scripts_without_a_sidecar()
    with ProductionCluster(binary, directory, Credentials(binary, f"{directory}/tls"), size=1) as cluster:
        living.add(cluster)
        Path(directory, "api-token").write_text(api_token := os.urandom(32).hex())
        sidecar = cluster.add_machine("functions", "--api-token-file", f"{directory}/api-token")
        node = cluster.nodes[1]
        for server in (node, sidecar):
            server.start()
        node.wait_for_table_version()
        authorization = {"authorization": f"Bearer {api_token}"}
        sidecar.wait_until_ready()
        wait_for("a session", lambda: sidecar.call("GET", "/v1/mode", headers=authorization)[1].get("mode") == "normal")
        for suffix in (".pem", "-key.pem"):
            Path(directory, f"tls/ci{suffix}").symlink_to(f"machine{suffix}")
        deploy = Path(directory, "deploy.sh")
        deploy.write_text("#!/bin/sh\necho; echo deploying; read -r _\n")
        deploy.chmod(0o755)
        env = clean_environment(PATH=f"{os.path.dirname(directory)}/bin:{os.environ['PATH']}", TMPDIR=directory,
                                NODES=node.grpc, LOCKS_URL=sidecar.url, API_TOKEN=api_token)

        def holders():
            return len(node.get(f"{lock_path('shop/deploy/prod')}?consistency=linearizable")["holders"])

        for name, script in (("in-the-job", in_the_job), ("shared", shared)):
            job = Copy(name, ["bash", "-euc", script], directory, env, has_input=True)
            job.line("^deploying$")
            same(f"{name}: holders during the work", holders(), 1)
            job.enter("")
            job.finish()
            same(f"{name}: holders afterwards", holders(), 0)


def is_ready(address):
    try:
        return call(address, "GET", "/readyz")[0] == 200
    except ConnectionError:
        return False


def fleet(binary, directory):
    """The two clusters of docs/operate/fleets.md form a fleet. Only the ports are replaced."""
    with Terminals(binary, directory) as terminals:
        shift = int(terminals.address.split(":")[1]) - 5625
        start, join = (re.sub(r"\b56\d\d\b", lambda port: str(int(port[0]) + shift), block)
                       for block in pages.commands(ROOT / "docs/operate/fleets.md"))
        nodes = re.findall(r"--http (\S+)", start)
        env = terminals.env | {"PATH": f"{directory}/bin:{os.environ['PATH']}", "SIDELOCK_CORE_URL": f"http://{nodes[0]}"}
        terminals.callback(Copy("servers", ["bash", "-c", f"{start}wait"], directory, env).kill)
        wait_for("both nodes", lambda: all(map(is_ready, nodes)))
        Copy("join", ["bash", "-euc", join], directory, env).finish()
        statuses = {call(nodes[0], "GET", lock_path(f"orders/{number}"))[0] for number in range(20)}
        same("the first cluster's responses about 20 locks", statuses, {200, 421})


PAGES = {"readme": readme, "tutorial": tutorial, "without-a-sidecar": without_a_sidecar, "oidc-job": oidc_job.play, "fleet": fleet}
