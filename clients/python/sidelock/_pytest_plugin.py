"""Fixtures that pytest finds through the package's entry point."""
# The package does not depend on pytest.
# mypy: disable-error-code="import-not-found, untyped-decorator"

import contextlib
import logging
import sys
from collections.abc import Iterator

import pytest

from ._address import dev_server_uses, test_servers
from ._client import Client
from ._log import logger
from ._outage import OUTAGE_WARNING
from .testing import TestServer

_ADVICE = "No test server runs. If your app starts once for all tests, its fixture must request `sidelock_session_server`."


def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    """pytest holds logs back until a test ends, so an app that waits for a missing sidecar would hang without a word."""

    def show(record: logging.LogRecord) -> bool:
        if record.msg == OUTAGE_WARNING and not any(dev_server_uses.values()):
            capture = early_config.pluginmanager.getplugin("capturemanager")
            with capture.global_and_fixture_disabled() if capture else contextlib.nullcontext():
                print(f"\n{record.getMessage()}\n{_ADVICE}", file=sys.stderr, flush=True)
        return True

    logger.addFilter(show)
    early_config.add_cleanup(lambda: logger.removeFilter(show))


@contextlib.contextmanager
def _as_default(manager: contextlib.AbstractContextManager[TestServer], patch: pytest.MonkeyPatch) -> Iterator[TestServer]:
    for credential in ("SIDELOCK_API_TOKEN_FILE", "SIDELOCK_API_TOKEN"):
        patch.delenv(credential, raising=False)
    with manager as server:
        patch.setenv("SIDELOCK_URL", server.url)
        yield server


@pytest.fixture(scope="session")
def sidelock_session_server() -> Iterator[TestServer]:
    """A `sidelock dev` for the rest of the session. Request it in the fixture of an app that starts once for all tests."""
    with pytest.MonkeyPatch.context() as patch, _as_default(TestServer(), patch) as server:
        yield server


@pytest.fixture
def _sidelock_server(monkeypatch: pytest.MonkeyPatch) -> Iterator[TestServer]:
    running = next(iter(test_servers)) if len(test_servers) == 1 else None
    with _as_default(TestServer._borrow(running) if running else TestServer(), monkeypatch) as server:
        if not running:
            test_servers[server.url].is_strict = False
        yield server


@pytest.fixture
def sidelock_server(_sidelock_server: TestServer) -> TestServer:
    """A `sidelock dev` for this test alone. All clients without an address use it, also those of child processes.

    If a `TestServer` already runs, this is that server. The test's holds and outage then end with it, and the app keeps its locks."""
    test_servers[_sidelock_server.url].is_strict = True
    return _sidelock_server


@pytest.fixture
def sidelock_url(_sidelock_server: TestServer) -> str:
    """The address of the server of `sidelock_server`. Clients without an address use it, and return to their own afterwards."""
    return _sidelock_server.url


@pytest.fixture
def sidelock_client(sidelock_url: str) -> Client:
    """A client of the server of `sidelock_url`."""
    return Client(sidelock_url)
