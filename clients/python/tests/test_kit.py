"""The test kit. The rules that the server has for all kits are tested only here."""

import asyncio
import http.server
import json
import os
import signal
import subprocess
import sys
import threading
import time
import urllib.request

import pytest
from sidelock import AsyncClient, Client, LockError, LockLost
from sidelock.testing import FakeAsyncLock, FakeLock, TestServer, dev_server
from waits import LONG, in_thread, queued

KINDS = {
    "session": {},
    "durable": {"durable": True, "ttl": 600},
    "shared": {"mode": "shared"},
    "semaphore": {"mode": "semaphore", "limit": 1},
    "min-hold": {"min_hold": 600},
    "durable-min-hold": {"durable": True, "ttl": 600, "min_hold": 600},
    "async-release": {"async_release": True},
}


@pytest.fixture
def app(monkeypatch):
    """A client from before the test server, as that of a module."""
    monkeypatch.setenv("SIDELOCK_URL", "unix:/no/sidecar")
    monkeypatch.setenv("SIDELOCK_API_TOKEN_FILE", "/meant/for/another/sidecar")
    client = Client()
    monkeypatch.delenv("SIDELOCK_API_TOKEN_FILE")
    return client


@pytest.fixture
def running(url, monkeypatch):
    monkeypatch.setenv("SIDELOCK_TEST_URL", url)


@pytest.fixture
def server(app, running):
    with TestServer() as server:
        yield server


@pytest.fixture(params=[*KINDS, "delegated", "election", "several"])
def take(request, app, server, name):
    if request.param == "delegated":
        for _ in range(50):
            app.try_lock(name).release()
    if request.param == "election":
        return lambda: app.election(name).campaign("me", wait=0)
    names = [name, "other"] if request.param == "several" else [name]
    return lambda: app.lock(*names, **KINDS.get(request.param, {})).acquire()


def test_hold(server, take, name):
    other = server.hold(name)
    with pytest.raises(LockError, match="lock-held"):
        take()
    server.assert_nothing_held()
    with pytest.raises(RuntimeError, match="does not hold"):
        server.lose(name)
    other.release()
    lock = take()
    with pytest.raises(AssertionError, match="still holds .*test_hold"):
        server.assert_nothing_held()
    lock.release()
    server.assert_nothing_held()


def test_lose(server, take, name):
    for _ in range(10):
        lock = take()
        server.lose(name)
        with pytest.raises(LockLost, match="broken"):
            lock.check()
        server.assert_nothing_held()
        assert not server.client.verify(name, lock.tokens[name])


@pytest.mark.parametrize("durable", [False, True])
def test_lose_returns_after_on_loss(server, app, name, durable):
    seen = []
    options = {"durable": durable, "ttl": 600, "on_loss": lambda _: seen.append(app.read(name).name)}

    def lose():
        server.lose(name)
        return len(seen)

    async def main():
        await AsyncClient().try_lock(name, **options)
        assert lose() == 2
        await AsyncClient().try_lock(name, **options)
        assert await asyncio.to_thread(lose) == 3

    app.try_lock(name, **options)
    assert lose() == 1
    asyncio.run(main())
    assert seen == [name] * 3


def test_abandoned_wait_is_reported(server, app):
    server.hold("a")
    in_thread(app.lock("a", wait=600).acquire)
    queued(app, "a")
    with pytest.raises(AssertionError, match=r"a \(waiting\)"):
        server.assert_nothing_held()


def test_outage(server, take, app):
    kept = app.try_lock("kept")
    server.begin_outage()
    with pytest.raises(LockError, match="no-quorum") as refusal:
        take()
    assert refusal.value.problem["cause"] == "no-quorum"
    server.end_outage()
    take().release()
    assert app.verify("kept", kept.token)
    kept.release()


def test_held_lock_is_reported_in_an_outage(server, take, name):
    take()
    server.begin_outage()
    with pytest.raises(RuntimeError, match="during an outage"):
        server.lose(name)
    with pytest.raises(AssertionError, match="still holds"):
        server.assert_nothing_held()


def test_invalid_name_is_reported(server):
    with pytest.raises(RuntimeError, match="lock name"):
        server.lose("")


def test_hold_takes_options(server, app):
    server.hold("pool", mode="semaphore", limit=3, permits=2)
    with app.lock("pool", mode="semaphore", limit=3):
        assert not app.try_lock("pool", mode="semaphore", limit=3)
    server.hold("leader", value="them")
    assert app.election("leader").leader().value == "them"


@pytest.mark.parametrize("durable", [False, True])
def test_waiter_outlasts_an_outage_and_the_loss_of_the_holder(server, app, name, durable):
    app.try_lock(name)
    waiter = in_thread(app.lock(name, wait=LONG, durable=durable).acquire)
    queued(app, name)
    server.begin_outage()
    server.end_outage()
    server.lose(name)
    waiter.result(LONG).release()


def test_loss_cancels_an_async_block(server, name):
    async def work():
        async with AsyncClient().lock(name):
            server.lose(name)
            await asyncio.sleep(LONG)

    with pytest.raises(LockLost, match="broken"):
        asyncio.run(work())


def test_long_outage_ends_locks_but_not_the_turn(app, running, name):
    def next_test():
        with TestServer() as server:
            return server.client.read("theirs").state

    lost = threading.Event()
    with TestServer() as server:
        lock = app.try_lock(name, on_loss=lambda _: lost.set())
        app.try_lock("durable", durable=True, ttl=600)
        server.hold("theirs")
        server.begin_outage()
        second = in_thread(next_test)
        assert lost.wait(LONG) and lock.lost.reason == "deadline-passed"
        # The node, which still runs, ends the session a little later.
        until = time.monotonic() + LONG
        while read_cached(server.url, "sidelock-test%2Fturn")["holders"]:
            assert time.monotonic() < until
            time.sleep(0.1)
        server.end_outage()
        app.try_lock(name).release()
        assert not app.try_lock("theirs") and not second.done()
        with pytest.raises(AssertionError, match="still holds durable$"):
            server.assert_nothing_held()
    assert second.result(LONG) == "free"


def read_cached(url, name):
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"{url}/v1/locks/{name}?consistency=cached") as response:
        return json.load(response)


def die_in_an_outage(**environment):
    program = """if True:
        import os, signal
        from sidelock.testing import TestServer
        with TestServer() as server:
            assert "SIDELOCK_TEST_URL" in os.environ or os.listdir(os.environ["TMPDIR"])
            server.hold("left")
            server.begin_outage()
            os.kill(os.getpid(), signal.SIGKILL)"""
    assert subprocess.run([sys.executable, "-c", program], env=os.environ | environment, check=False).returncode == -signal.SIGKILL


def test_death_in_an_outage_does_not_spoil_the_next_test(running):
    die_in_an_outage()
    with TestServer() as server:
        server.client.try_lock("left").release()


def test_killed_test_leaves_no_server(tmp_path):
    die_in_an_outage(TMPDIR=str(tmp_path))
    until = time.monotonic() + LONG
    while any(tmp_path.iterdir()):  # the server deletes its data last
        assert time.monotonic() < until
        time.sleep(0.02)


def test_decorators_and_elections_of_a_module_follow_each_server(app):
    decorated, election = app.lock("a")(lambda: None), app.election("a")
    for value in ["first", "second"]:
        with TestServer() as server:
            decorated()
            server.hold("a", value=value)
            assert election.leader().value == value
    with pytest.raises(LockError, match="test server has stopped"):
        decorated()
    app.close()


def test_client_does_not_choose_among_servers(app):
    with TestServer(), TestServer(), pytest.raises(LockError, match="several test servers"):
        app.read("a")


def test_address_that_the_test_sets_counts(server, monkeypatch):
    monkeypatch.setenv("SIDELOCK_URL", "unix:/set/by/the/test")
    with pytest.raises(LockError, match="/set/by/the/test"):
        Client().read("a")


def test_client_stays_at_its_own_test_server_while_that_runs(monkeypatch):
    with dev_server() as url:
        monkeypatch.setenv("SIDELOCK_URL", url)
        app = Client()
        with app.lock("a") as lock:
            with TestServer():
                assert app.verify("a", lock.token)
            assert app.verify("a", lock.token)
        with monkeypatch.context() as shared:
            shared.setenv("SIDELOCK_TEST_URL", url)
            with TestServer():
                app.read("a")
        app.read("a")
    with TestServer() as server:
        server.hold("a")
        assert not app.try_lock("a")


@pytest.fixture
def afterwards():
    """Checks that run after the end of the fixtures that a test requests later."""
    checks = []
    yield checks.append
    for check in checks:
        check()


@pytest.mark.parametrize("is_strict", [False, True])
def test_only_sidelock_server_is_strict(app, running, afterwards, sidelock_client, request, is_strict):
    if is_strict:
        request.getfixturevalue("sidelock_server")
    lock = app.try_lock("a", durable=True, ttl=600)
    assert sidelock_client.verify("a", lock.token)

    @afterwards
    def check():
        assert bool(lock.lost) == is_strict
        with pytest.raises(LockError, match="test server has stopped" if is_strict else "/meant/for/another|/no/sidecar"):
            app.read("a")


@pytest.mark.parametrize("is_shared", [False, True])
def test_end_fails_the_waiters(request, is_shared):
    if is_shared:
        request.getfixturevalue("running")
    with dev_server() as url:
        client = Client(url)
        client.try_lock("a", durable=True, ttl=600)
        waiters = [
            in_thread(client.election("a").campaign, "me"),
            in_thread(client.lock("a", wait=600, durable=True).acquire),
            in_thread(asyncio.run, AsyncClient(url).election("a").campaign("me")),
        ]
        queued(client, "a", 3)
    assert [it.exception(LONG).code for it in waiters] == ["draining"] * 3
    if is_shared:
        queued(client, "a", 0)
    else:
        assert in_thread(client.election("a").campaign, "late").exception(LONG).code == "sidecar-unreachable"


@pytest.mark.parametrize("kind", KINDS)
def test_end_takes_the_locks_away(app, running, kind):
    lost = threading.Event()
    with TestServer():
        lock = app.try_lock("a", on_loss=lambda _: lost.set(), **KINDS[kind])
        of_closed_loop = asyncio.run(AsyncClient().try_lock("b", **KINDS[kind]))
    assert lock.lost.reason == of_closed_loop.lost.reason == "broken" and lost.wait(LONG)


def test_refusal_of_a_proxy_ends_a_wait():
    statuses = [503]

    class Proxy(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_error(statuses.pop() if statuses else 403)

    with http.server.HTTPServer(("127.0.0.1", 0), Proxy) as proxy:
        in_thread(proxy.serve_forever)
        waiter = in_thread(Client(f"http://127.0.0.1:{proxy.server_port}").election("a").campaign, "me")
        assert "status 403" in waiter.exception(LONG).detail
        proxy.shutdown()


def test_fake_lock():
    with FakeLock({"a": 7}) as lock:
        assert lock.renew().token == 7
    with pytest.raises(LockLost, match="released"):
        lock.check()
    lost = threading.Event()
    with pytest.raises(LockLost, match="broken"), FakeLock({"a": 7}, lambda _: lost.set()).acquire() as lock:
        lock.lose()
    assert lost.wait(LONG)


def test_fake_async_lock():
    async def work(lock):
        async with lock:
            lock.lose()
            await asyncio.sleep(LONG)

    early = FakeAsyncLock({"a": 7})
    early.lose()
    for lock in [early, FakeAsyncLock({"a": 7})]:
        with pytest.raises(LockLost, match="broken"):
            asyncio.run(work(lock))
