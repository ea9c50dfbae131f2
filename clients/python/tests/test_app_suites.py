"""The test suites of apps, each in a pytest of its own."""

import contextlib
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from waits import in_thread

RUN_MAX = 120  # seconds
SHARED_APP = """
import pytest
from sidelock import Client
client = Client()

@pytest.fixture(scope="session")
def app(sidelock_session_server):
    sidelock_session_server.hold("of-the-suite")
    return client.lock("leader", wait=600, durable=True, ttl=600).acquire()

def test_busy(sidelock_server, app):
    sidelock_server.hold("released").release()
    sidelock_server.hold("order")
    assert not client.try_lock("order")
    sidelock_server.begin_outage()

def test_free(sidelock_server, app):
    client.try_lock("order").release()
    assert not client.try_lock("of-the-suite")
    app.renew()
"""


@contextlib.contextmanager
def pytest_in(folder):
    command = [sys.executable, "-B", "-m", "pytest", "-q", "-p", "sidelock._pytest_plugin"]
    environment = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "SIDELOCK_URL": "unix:no-sidecar"}
    with subprocess.Popen(command, cwd=folder, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as run:
        try:
            yield run
        finally:
            run.kill()


def test_app_that_starts_once(tmp_path):
    (tmp_path / "test_app.py").write_text(SHARED_APP)
    with pytest_in(tmp_path) as run:
        output, _ = run.communicate(timeout=RUN_MAX)
    assert "2 passed" in output and run.returncode == 0, output


def test_app_that_waits_without_a_server_says_so(tmp_path):
    (tmp_path / "conftest.py").write_text("import sidelock; sidelock.Client().lock('migrations', wait=600).acquire()")
    with pytest_in(tmp_path) as run:
        assert in_thread(any, ("sidelock_session_server" in line for line in run.stdout)).result(RUN_MAX)


@pytest.mark.parametrize(("protection", "mistake", "test"), [
    ("lock.check()", "pass", "test_lost"),
    ('f"orders/{order}"', '"another"', "test_busy"),
    ("with lock:", "if lock:", "test_free"),
])
def test_example_fails_without_its_protection(tmp_path, url, monkeypatch, protection, mistake, test):
    monkeypatch.setenv("SIDELOCK_TEST_URL", url)
    shutil.copytree(Path(__file__).parents[1] / "examples/testing", tmp_path, dirs_exist_ok=True)
    shop = tmp_path / "shop.py"
    shop.write_text(shop.read_text().replace(protection, mistake))
    with pytest_in(tmp_path) as run:
        output, _ = run.communicate(timeout=RUN_MAX)
    assert f"FAILED test_shop.py::{test} - Assert" in output, output
