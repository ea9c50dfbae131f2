"""One server for each module of tests."""

import os
import shutil
from pathlib import Path

import pytest
from sidelock import Client
from sidelock.testing import dev_server

os.environ.pop("SIDELOCK_TEST_URL", None)  # these tests need private servers


def pytest_configure():
    program = os.environ.setdefault("SIDELOCK_BIN", os.path.abspath(Path(__file__).parent / "../../../bin/sidelock"))
    if not shutil.which(program):
        raise pytest.UsageError(f"{program} is missing: run `make build`, or set SIDELOCK_BIN")


@pytest.fixture(scope="module")
def url():
    with dev_server() as url:
        yield url


@pytest.fixture
def client(url):
    return Client(url)


@pytest.fixture
def name(request):
    """A lock for this test alone."""
    return request.node.name
