"""Fixtures that pytest finds through the package's entry point."""
# The package does not depend on pytest.
# mypy: disable-error-code="import-not-found, untyped-decorator"

from collections.abc import Iterator

import pytest

from ._client import Client
from .testing import TestServer


@pytest.fixture
def sidelock_server(monkeypatch: pytest.MonkeyPatch) -> Iterator[TestServer]:
    """A `sidelock dev` for this test alone. All clients without an address use it, also those of child processes."""
    monkeypatch.delenv("SIDELOCK_API_TOKEN_FILE", raising=False)
    with TestServer() as server:
        monkeypatch.setenv("SIDELOCK_URL", server.url)
        yield server


@pytest.fixture
def sidelock_url(sidelock_server: TestServer) -> str:
    """The address of `sidelock_server`."""
    return sidelock_server.url


@pytest.fixture
def sidelock_client(sidelock_url: str) -> Client:
    """A client of the server of `sidelock_url`."""
    return Client(sidelock_url)
