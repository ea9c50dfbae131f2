"""Fixtures that pytest finds through the package's entry point."""
# The package does not depend on pytest.
# mypy: disable-error-code="import-not-found, untyped-decorator"

from collections.abc import Iterator

import pytest

from ._client import Client
from .testing import dev_server


@pytest.fixture
def sidelock_url(monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """The address of a `sidelock dev` for this test alone. Clients that are made during the test use it by default."""
    monkeypatch.delenv("SIDELOCK_API_TOKEN_FILE", raising=False)
    with dev_server() as url:
        monkeypatch.setenv("SIDELOCK_URL", url)
        yield url


@pytest.fixture
def sidelock_client(sidelock_url: str) -> Client:
    """A client of the server of `sidelock_url`."""
    return Client(sidelock_url)
