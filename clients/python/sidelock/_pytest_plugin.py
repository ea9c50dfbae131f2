"""Fixtures that pytest finds through the package's entry point."""
# The package does not depend on pytest.
# mypy: disable-error-code="import-not-found, untyped-decorator"

from collections.abc import Iterator

import pytest

from ._address import test_servers
from ._client import Client
from .testing import TestServer


@pytest.fixture
def _sidelock_server(monkeypatch: pytest.MonkeyPatch) -> Iterator[TestServer]:
    monkeypatch.delenv("SIDELOCK_API_TOKEN_FILE", raising=False)
    with TestServer() as server:
        test_servers[server.url].is_strict = False
        monkeypatch.setenv("SIDELOCK_URL", server.url)
        yield server


@pytest.fixture
def sidelock_server(_sidelock_server: TestServer) -> TestServer:
    """A `sidelock dev` for this test alone. All clients without an address use it, also those of child processes."""
    test_servers[_sidelock_server.url].is_strict = True
    return _sidelock_server


@pytest.fixture
def sidelock_url(_sidelock_server: TestServer) -> str:
    """The address of a `sidelock dev` for this test alone. Clients without an address use it, and return to their own afterwards."""
    return _sidelock_server.url


@pytest.fixture
def sidelock_client(sidelock_url: str) -> Client:
    """A client of the server of `sidelock_url`."""
    return Client(sidelock_url)
