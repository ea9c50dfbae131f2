"""Child processes, with their ports and environments."""

import contextlib
import os
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

from .waiting import WAIT_SECONDS, Failed, wait_for

_reserved = []


def reserve_port():
    """A port on loopback. A socket that never listens keeps it from others, also while its server restarts."""
    reserved = socket.socket()
    reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reserved.bind(("127.0.0.1", 0))
    _reserved.append(reserved)
    return reserved.getsockname()[1]


def reserve_address():
    return f"127.0.0.1:{reserve_port()}"


def clean_environment(**more):
    """The caller's environment without proxies, and without settings of Sidelock, OpenTelemetry and Postgres."""
    kept = {
        name: value for name, value in os.environ.items()
        if not name.lower().endswith("_proxy") and not name.startswith(("SIDELOCK_", "OTEL_", "PG"))
    }
    return kept | more


def run(*command, code=0, stdin="", env=None, timeout=3 * WAIT_SECONDS):
    """Runs a command to its end. It must exit with `code`, unless that is None."""
    done = subprocess.run(command, env=env, input=stdin, capture_output=True, text=True, timeout=timeout, check=False)
    if code not in (None, done.returncode):
        raise Failed(f"expected exit code {code}: {done}")
    return done


def wait_until_stopped(process):
    """Call this after SIGSTOP. Linux delivers that signal to one thread, and the others run until that thread is scheduled."""
    if sys.platform == "linux":
        options = os.WSTOPPED | os.WEXITED | os.WNOWAIT | os.WNOHANG
        wait_for(f"process {process.pid} to stop", lambda: os.waitid(os.P_PID, process.pid, options), pause=0.001)


class Process:
    """A process in its own process group. Signals go to this group only. It can start again after it has ended."""

    def __init__(self, name, command, log, env=None):
        self.name, self.command, self.env, self.process = name, command, env, None
        self.log = self.output = log
        self.launcher: list[str] = []  # a program and its arguments, which becomes the command

    def start(self, binary=None):
        """`binary` replaces the program from now on."""
        self.command[0] = binary or self.command[0]
        with open(self.output, "ab") as output, open(self.log, "ab") as log:
            self.process = subprocess.Popen(
                [*self.launcher, *self.command], env=self.env, stdin=subprocess.DEVNULL, stdout=output, stderr=log,
                start_new_session=True)

    def wait_for(self, what, observe):
        """Fails at once if the process ends meanwhile."""
        def observe_while_running():
            if (code := self.process.poll()) is not None:
                raise Failed(f"{self.name} has ended with {code}: {Path(self.log).read_text(errors='replace')[-2000:]}")
            return observe()

        return wait_for(f"{what} of {self.name}", observe_while_running)

    def signal(self, number):
        if self.process and self.process.poll() is None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.process.pid, number)
                if number == signal.SIGSTOP:
                    wait_until_stopped(self.process)

    @contextlib.contextmanager
    def frozen(self):
        self.signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.signal(signal.SIGCONT)

    def terminate(self):
        """Sends SIGTERM, and returns the exit code."""
        self.signal(signal.SIGTERM)
        return self.process.wait(WAIT_SECONDS)

    def kill(self):
        if self.process:
            self.signal(signal.SIGKILL)
            self.process.wait(WAIT_SECONDS)


def stop_all(processes, patience):
    """Stops processes together: with SIGTERM, and after `patience` seconds with SIGKILL."""
    started = [it for it in processes if it.process]
    for number in (signal.SIGCONT, signal.SIGTERM):
        for it in started:
            it.signal(number)
    deadline = time.monotonic() + patience
    for it in started:
        with contextlib.suppress(subprocess.TimeoutExpired):
            it.process.wait(max(0.0, deadline - time.monotonic()))
        it.kill()
