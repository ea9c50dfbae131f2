"""Starts the programs in workers/, with the library versions that workers/oldest or workers/newest pins.

A worker reads lines `KIND ADDRESS ACTION NAME`, calls its library, and prints the result or `error TEXT`.
Every kind has the actions `lock`, which waits, `try` and `unlock`. For a Redlock library, ADDRESS can be a list with commas.
"""

import os
import pathlib
import re
import select
import shutil
import subprocess
import time

from harness import HERE, PATIENCE

CACHE = os.environ.get("SIDELOCK_CACHE") or f"{os.environ.get('XDG_CACHE_HOME') or pathlib.Path.home() / '.cache'}/sidelock"
# On a busy machine, an election can take longer than a client waits.
OUTAGE = re.compile("NOQUORUM|Timeout|RedisConnectionException")
JAVA = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xlog:disable"]


def install_workers():
    subprocess.run([HERE / "../../../scripts/setup", "redis-workers"], check=True, timeout=1800)


def worker_commands(age):
    """The command of each language that is installed."""
    built = f"{CACHE}/redis-workers/{age}"
    commands = {
        "python": ["env", f"PYTHONPATH={built}/python", f"{built}/venv/bin/python", HERE / "workers/worker.py"],
        "php": ["php", HERE / "workers/worker.php"],
    }
    if shutil.which("mvn"):
        commands["java"] = [*JAVA, "-cp", f"{built}/java/*:{built}/java", "Worker"]
    if shutil.which("npm"):
        commands["node"] = ["env", f"NODE_PATH={built}/npm/node_modules", "node", HERE / "workers/worker.cjs"]
    if shutil.which("go"):
        commands["go"] = [f"{built}/go/worker"]
    return commands


class Worker:
    def __init__(self, stack, command, address):
        self.address = address
        self.has_doubt = False
        self.process = stack.enter_context(
            subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1))
        stack.callback(self.process.kill)

    def ask(self, kind, action, name, address=None):
        """Repeats the call during an outage."""
        deadline, is_repeat = time.monotonic() + PATIENCE, False
        while True:
            print(kind, address or self.address, action, name, file=self.process.stdin)
            if not select.select([self.process.stdout], [], [], PATIENCE)[0]:
                self.process.kill()
            reply = self.process.stdout.readline().strip()
            assert reply and time.monotonic() < deadline, f"{kind} does not finish {action}: {reply}"
            if not OUTAGE.search(reply):
                # The first call may have released the lock.
                return "true" if is_repeat and action == "unlock" else reply
            print(f"{kind} repeats {action} after {reply:.150}", flush=True)
            is_repeat = self.has_doubt = True
            time.sleep(0.2)

    def do(self, *request):
        reply = self.ask(*request)
        assert not reply.startswith("error"), reply
        return reply
