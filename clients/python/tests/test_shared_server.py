"""The fixtures with SIDELOCK_TEST_URL, and without it."""

import contextlib
import json
import os
import re
import shutil
import subprocess
import time
import urllib.request

import pytest
from sidelock import Client
from sidelock.testing import TestServer, dev_server
from waits import LONG, in_thread, queued

PROGRAM = shutil.which(os.environ.get("SIDELOCK_BIN", "sidelock"))
TURN = "sidelock-test/turn"


@pytest.fixture
def running(url, monkeypatch):
    monkeypatch.setenv("SIDELOCK_TEST_URL", url)
    monkeypatch.setenv("SIDELOCK_BIN", "/no/such/program")


def test_sidelock_url_still_gives_a_private_server(url, client, name, monkeypatch, request):
    monkeypatch.setenv("SIDELOCK_URL", url)
    with client.lock(name):
        assert request.getfixturevalue("sidelock_client").read(name).state == "free"
        assert os.environ["SIDELOCK_URL"] != url


def test_fixture_uses_the_running_server(url, running, sidelock_url):
    assert sidelock_url == os.environ["SIDELOCK_URL"] == url


def test_program_in_the_argument_takes_precedence(url, monkeypatch):
    monkeypatch.setenv("SIDELOCK_TEST_URL", url)
    with dev_server(PROGRAM) as private:
        assert private != url


def test_locks_of_earlier_tests_are_free(client, running):
    with dev_server():
        for _ in range(50):  # so that the sidecar gets the delegation
            client.try_lock("left/hot").release()
        left = {f"left/{number}": {} for number in range(110)}  # more than a page
        left |= {"left/hot": {}, "left/durable": {"durable": True, "ttl": 3600}, "left/min hold": {"min_hold": 3600}}
        held = [client.lock(name, **options).acquire() for name, options in left.items()]
        waiter = in_thread(client.lock("left/0", wait=LONG).acquire)
        queued(client, "left/0")
    with dev_server():
        waiter.exception(LONG)
        for name, earlier in zip(left, held, strict=True):
            with client.lock(name) as lock:
                assert lock.token > earlier.token


def test_tests_take_turns(client, name, running):
    def second_test():
        with dev_server() as url:
            return Client(url).read(name).state

    with dev_server():
        held = client.lock(name).acquire()
        second = in_thread(second_test)
        queued(client, TURN)
        assert client.verify(name, held.token)
    assert second.result(LONG) == "free"


def test_second_server_is_refused(running):
    with dev_server(), pytest.raises(RuntimeError, match="SIDELOCK_TEST_URL=.* second server"), dev_server():
        pass


def wait_until_ready(url):
    until = time.monotonic() + LONG
    while subprocess.run([PROGRAM, "healthcheck", "--ready", url], env={}, capture_output=True).returncode != 0:
        assert time.monotonic() < until, f"{url} does not get ready"
        time.sleep(0.05)


@contextlib.contextmanager
def ordinary_sidecar(sidelock_url, identity):
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"{sidelock_url}/v1/status") as status:
        node = json.load(status)["cores"][0]["address"]
    options = ["--core", node, "--identity", identity, "--operator-routes", "--http", "127.0.0.1:0"]
    with subprocess.Popen([PROGRAM, "sidecar", *options], env={}, stderr=subprocess.PIPE, text=True) as sidecar:
        try:
            shop = next(found[1] for line in sidecar.stderr if (found := re.search(r"listening on (http://[\d.:]+)", line)))
            wait_until_ready(shop)
            yield shop
        finally:
            sidecar.kill()


def test_sidecar_that_is_not_for_development_keeps_its_locks(sidelock_url, name, monkeypatch):
    with ordinary_sidecar(sidelock_url, "shop") as shop:
        monkeypatch.setenv("SIDELOCK_TEST_URL", shop)
        with Client(sidelock_url).lock(name), pytest.raises(RuntimeError, match="must be a `sidelock dev`"), dev_server():
            pass


def test_server_without_the_kits_routes_serves_only_the_earlier_fixtures(sidelock_url, name, monkeypatch):
    with ordinary_sidecar(sidelock_url, "dev") as url:
        monkeypatch.setenv("SIDELOCK_TEST_URL", url)
        Client(url).try_lock(name, durable=True, ttl=600)
        with TestServer() as server:
            assert server.client.read(name).state == "free"
            for call in [server.begin_outage, server.end_outage, server.assert_nothing_held, lambda: server.lose(name)]:
                with pytest.raises(RuntimeError, match="0.5.0 or later"):
                    call()


def test_server_that_does_not_run_is_reported(monkeypatch):
    with dev_server() as stopped:
        pass
    for url, text in [(stopped, "sidecar-unreachable"), ("localhost:5625", "http://HOST:PORT")]:
        monkeypatch.setenv("SIDELOCK_TEST_URL", url)
        with pytest.raises(RuntimeError, match=f"SIDELOCK_TEST_URL=.*{text}"), dev_server():
            pass
