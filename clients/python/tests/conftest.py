"""One server for each module of tests."""

import os

import pytest
from sidelock import Client
from sidelock.testing import dev_server

os.environ.pop("SIDELOCK_TEST_URL", None)  # these tests need private servers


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
