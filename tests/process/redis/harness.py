"""Three nodes and two sidecars with Redis ports, and requests that outlast an election."""

import contextlib
import functools
import pathlib
import signal
import sys

import pykit
from pykit import Cluster, Process, Report, call, expect, lock_path, reserve_address
from resp import Client

HERE = pathlib.Path(__file__).resolve().parent
PATIENCE = 90  # seconds; longer than the leases that a client may leave behind after an error

eventually = functools.partial(pykit.eventually, seconds=PATIENCE, pause=0.02)


def start_cluster(stack, binary, directory):
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    cluster = stack.enter_context(Cluster(binary, directory))
    for name in ("pod-1", "pod-2"):
        cluster.add_sidecar(name, "--drain-timeout", "1s", serves_redis=True)
    cluster.start()
    return cluster


def start_redis(stack, directory):
    """Returns the address of a real Redis server."""
    address = reserve_address()
    options = ["--bind", "127.0.0.1", "--port", address.split(":")[1], "--save", "", "--dir", directory]
    server = Process("Redis", ["redis-server", *options], f"{directory}/redis.log")
    server.start()
    stack.callback(server.kill)

    def listens():
        with contextlib.suppress(ConnectionError), contextlib.closing(Client(address)) as client:
            return client.call("PING") == ("+", "PONG")

    eventually(listens)
    return address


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


@contextlib.contextmanager
def reporting():
    """Yields a report, and exits with its result."""
    # After a failure, later checks would only wait for the locks and nodes that it has left behind.
    report = Report(quiet=True, fail_fast=True)
    yield report
    sys.exit(report.finish() or (77 if report.ignored else 0))
