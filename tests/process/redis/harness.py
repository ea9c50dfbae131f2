"""Three nodes and two sidecars with Redis ports, and the report of a list of checks."""

import contextlib
import pathlib
import signal
import socket
import sys
import time
import traceback

from resp import Client

HERE = pathlib.Path(__file__).resolve().parent
sys.path += [str(HERE.parent / "ui"), str(HERE.parent / "contract")]

from demo_cluster import call, demo, expect, lock_path  # noqa: E402

PATIENCE = 90  # seconds; longer than the leases that a client may leave behind after an error


def eventually(observe):
    deadline = time.monotonic() + PATIENCE
    while not (seen := observe()):
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.02)
    return seen


def reserve_address(stack):
    """The socket never listens, so a server can use its port."""
    reserved = stack.enter_context(socket.socket())
    reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reserved.bind(("127.0.0.1", 0))
    return f"127.0.0.1:{reserved.getsockname()[1]}"


def start_cluster(stack, binary, directory):
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    addresses = [reserve_address(stack), reserve_address(stack)]
    cluster = demo.Cluster(binary, directory, demo.Screen())
    cluster.redis = addresses
    for sidecar, address in zip(cluster.sidecars, addresses, strict=True):
        sidecar.command += ["--redis", address, "--drain-timeout", "1s"]
    stack.callback(cluster.stop)
    cluster.start()
    return cluster


def command(address, *words):
    def attempt():
        with contextlib.closing(Client(address)) as client:
            reply = client.call(*words)
        return "NOQUORUM" not in str(reply) and reply

    return eventually(attempt)[1]


def request(address, *arguments):
    return eventually(lambda: (response := call(address, *arguments))[0] != 503 and response)


def token_of(cluster, key):
    return expect(200, request(cluster.sidecars_http[0], "GET", lock_path(key) + "?consistency=linearizable"))["token"]


class Report:
    def __init__(self):
        self.passed = self.failed = self.skipped = 0

    @contextlib.contextmanager
    def check(self, name):
        try:
            yield
        except (AssertionError, OSError, demo.Failed):
            self.failed += 1
            print(f"{name}: failed\n{traceback.format_exc()}", flush=True)
            # Later checks would only wait for the locks and nodes that this one has left behind.
            self.finish()
        else:
            self.passed += 1

    def skip(self, reason):
        self.skipped += 1
        print(f"skipped: {reason}")

    def finish(self):
        print(f"{self.passed} passed, {self.failed} failed, {self.skipped} ignored")
        sys.exit(1 if self.failed else 77 if self.skipped else 0)
