"""A real Sidelock for tests, and lock objects for mocks. With pytest, the fixture `sidelock_server` gives you a `TestServer`."""

import contextlib
import importlib
import os
import re
import shutil
import signal
import subprocess
import tempfile
import threading
import urllib.parse
from collections.abc import Callable, Iterator
from typing import NamedTuple, Self

from ._address import Redirect, dev_server_uses, test_servers
from ._claim import Claim
from ._client import Client
from ._dev_routes import call
from ._errors import LockError, LockLost
from ._fake_locks import FakeAsyncLock, FakeLock
from ._io import BLOCKING, run
from ._lifecycle import CALLBACK_MAX
from ._link import links_at
from ._options import Mode
from ._shared_server import TURN, turn_at

__all__ = ["FakeAsyncLock", "FakeLock", "Hold", "TestServer", "dev_server"]

# Seconds.
_START_MAX = 60
_STOP_MAX = 10
_HOLD_TTL = 24 * 3600


class Hold(NamedTuple):
    """The lock that somebody else holds."""

    release: Callable[[], None]


class TestServer:
    """A `sidelock dev` for a test or a suite: `with TestServer() as server`. Meanwhile, all clients without an address use it.

    It finds its server as `dev_server` does. Its calls are short, so async tests use them, too. Locks that the app still
    holds at the end are lost."""

    __test__ = False  # for pytest
    url: str
    client: Client
    _has_begun_outage = False

    def __enter__(self) -> Self:
        self._stack = contextlib.ExitStack()
        self.url = self._stack.enter_context(dev_server())
        self.client = Client(self.url)
        self._holds: list[Hold] = []
        test_servers[self.url] = Redirect(os.environ.get("SIDELOCK_URL"))
        return self

    def __exit__(self, *_: object) -> None:
        with self._stack:
            if test_servers.pop(self.url).is_strict:
                _end_waits(self.url)  # first, or they could get the locks of the work that stops
                self._report_break(lambda claim: TURN not in claim.tokens)
            for link in links_at(self.url):
                link.keeper.durable_in_test.clear()
            self.client.close()

    @classmethod
    @contextlib.contextmanager
    def _borrow(cls, url: str) -> Iterator[Self]:
        """The running server of a suite, for one test. Only that test's outage and holds end with it."""
        server = cls()
        server.url, server.client, server._holds = url, Client(url), []
        try:
            yield server
        finally:
            if url in test_servers:
                if server._has_begun_outage:
                    server.end_outage()
                for hold in server._holds:
                    with contextlib.suppress(LockLost):  # after `lose`
                        hold.release()

    def hold(
        self, name: str, *, mode: Mode | None = None, limit: int | None = None, permits: int | None = None, value: str | None = None
    ) -> Hold:
        """Lets somebody else hold the lock, until the test ends or releases it. The options are those of `Client.lock`."""
        lock = self.client.lock(
            name, mode=mode, limit=limit, permits=permits, value=value, owner="somebody-else", durable=True, ttl=_HOLD_TTL
        )
        self._holds.append(hold := Hold(lock.acquire().release))
        return hold

    def lose(self, name: str) -> None:
        """Takes the lock from all its holders. Their next `check` raises LockLost. Fails unless the app holds the lock.

        Returns when their `on_loss` has run, but waits at most 5 seconds for each."""
        claims = [claim for link in links_at(self.url) for claim in link.keeper.granted_in_test() if name in claim.tokens]
        holders = [(claim, listener) for claim in claims for listener in claim.listeners.copy()]  # the loss removes them
        tokens = call(self.url, "POST", "lose/" + urllib.parse.quote(name, safe=""))
        self._report_break(lambda claim: str(claim.tokens.get(name)) in tokens.split())
        for claim, listener in holders:
            if claim.lost:
                run(BLOCKING.wait(claim.loss_announced, CALLBACK_MAX))  # the sidecar's event may have come first
                listener._finish_report()

    def _report_break(self, is_broken: Callable[[Claim], bool]) -> None:
        """The sidecar's event would come a moment later, and for a durable claim not at all."""
        for link in links_at(self.url):
            for claim in filter(is_broken, link.keeper.granted_in_test()):
                link.keeper.lose(claim, "broken")

    def begin_outage(self) -> None:
        """Takes the cluster away: claims get `no-quorum`, and holders keep their locks until their deadlines."""
        self._has_begun_outage = True
        call(self.url, "POST", "outage")

    def end_outage(self) -> None:
        """Brings the cluster back, and returns when it grants locks."""
        call(self.url, "DELETE", "outage")

    def assert_nothing_held(self) -> None:
        """Raises AssertionError if the app holds a lock, or still waits for one. The locks of `hold`, and campaigns that
        wait, do not count."""
        if names := call(self.url, "GET", "held"):
            raise AssertionError(f"the app still holds {names}")


@contextlib.contextmanager
def dev_server(binary: str | os.PathLike[str] | None = None) -> Iterator[str]:
    """Runs `sidelock dev` on a free port, and yields its URL. The default program is `SIDELOCK_BIN`, that of the wheel
    `sidelock-server`, or else `sidelock`.

    With `SIDELOCK_TEST_URL` and without `binary`, it yields that address of a running `sidelock dev` instead. It first waits
    until no other test uses that server, and breaks all locks there.

    At the end, calls that still wait for a lock at that server fail with `draining`."""
    shared = os.environ.get("SIDELOCK_TEST_URL", "").rstrip("/")
    with turn_at(shared) if shared and not binary else _private_server(binary) as private:
        url = private or shared
        dev_server_uses[url] = dev_server_uses.get(url, 0) + 1
        try:
            yield url
        finally:
            dev_server_uses[url] -= 1
            _end_waits(url)


def _end_waits(url: str) -> None:
    for link in links_at(url):
        for wait, name in link.waits_in_test.copy().items():
            if name != TURN:  # that is the next test
                wait.io.interrupt(LockError("draining", "the test has ended while this call waited"))


def _installed_program() -> str:
    try:
        return str(importlib.import_module("sidelock_server").binary_path())
    except ModuleNotFoundError:
        return "sidelock"


@contextlib.contextmanager
def _private_server(binary: str | os.PathLike[str] | None) -> Iterator[str]:
    name = os.fspath(binary or os.environ.get("SIDELOCK_BIN") or _installed_program())
    if not (program := shutil.which(name)):
        advice = "install the wheel file of sidelock-server, put `sidelock` on the PATH, or set SIDELOCK_BIN or SIDELOCK_TEST_URL"
        raise FileNotFoundError(f"cannot find the program {name!r}: {advice}")
    command = [program, "dev", "--http", "127.0.0.1:0"]
    environment = {key: value for key, value in os.environ.items() if not key.startswith("SIDELOCK_")}
    environment["SIDELOCK_STOP_WITH_STDIN"] = "true"  # not the flag, which earlier releases refuse
    with (
        tempfile.TemporaryFile("a+") as log,
        subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True) as server,
    ):
        try:
            with _killed_after(_START_MAX, server):
                ready = server.stdout and re.search(r"http://\S+", server.stdout.readline())
            if not ready:
                log.seek(0)
                raise RuntimeError(f"`{program} dev` did not start:\n{log.read()}")
            yield ready[0]
        finally:
            server.send_signal(signal.SIGINT)  # SIGTERM would wait for holders
            with _killed_after(_STOP_MAX, server):
                server.wait()


@contextlib.contextmanager
def _killed_after(seconds: float, process: subprocess.Popen[str]) -> Iterator[None]:
    timer = threading.Timer(seconds, process.kill)
    timer.start()
    try:
        yield
    finally:
        timer.cancel()
