"""What only the Python package has: decorators, timedelta, and owners from `with` statements."""

import asyncio
import contextlib
import sys
from datetime import timedelta

import pytest
from sidelock import AsyncClient, Client, LockLost
from sidelock.testing import dev_server


def owner(client, name):
    return client.read(name).holders[0].owner


def test_fixture_is_the_default_of_new_clients(sidelock_client):
    with Client().lock("a") as held:
        assert sidelock_client.verify("a", held.token)


def test_server_that_does_not_start_shows_its_output():
    with pytest.raises(RuntimeError, match="can't open file"), dev_server(sys.executable):
        pass


def test_decorator_locks_each_call(client):
    @client.lock("decorated", wait=timedelta(seconds=20), reentrant=True)
    def tokens(depth):
        return (tokens(depth - 1) if depth else set()) | {client.read("decorated").holders[0].token}

    (first,), (second,) = tokens(2), tokens(2)
    assert first < second
    assert client.read("decorated").state == "free"


def test_only_the_async_client_decorates_coroutines(client, url):
    async def state():
        return client.read("coroutine").state

    assert asyncio.run(AsyncClient(url).lock("coroutine")(state)()) == "held"
    with pytest.raises(TypeError, match="AsyncClient"):
        client.lock("coroutine")(state)


@pytest.mark.parametrize("options", [{"wait": "5"}, {"ttl": float("inf")}, {"wait": float("nan")}, {"durable": True, "reentrant": True}])
def test_bad_option_is_named(client, options):
    with pytest.raises((TypeError, ValueError), match=next(iter(options))):
        client.lock("bad", **options)


def test_result_of_a_try_is_a_block(client):
    with client.try_lock("tried"):
        assert client.try_lock("tried") is None
    assert client.read("tried").state == "free"


def test_last_reentrant_release_frees_in_any_order(client):
    first, second = (client.lock("counted", reentrant=True).acquire() for _ in range(2))
    first.release()
    first.release()
    assert client.verify("counted", second.token)
    second.release()
    assert client.read("counted").state == "free"


@contextlib.contextmanager
def wrapped(client, name):
    with client.lock(name):
        yield


def test_own_context_managers_share_the_owner(client):
    with wrapped(client, "outer"), wrapped(client, "inner"):
        assert owner(client, "outer") == owner(client, "inner")


def test_locks_that_can_move_to_another_thread_share_no_owner(client):
    by_call, generator = wrapped(client, "by-call"), wrapped.__wrapped__(client, "generator")
    with client.lock("before"), contextlib.ExitStack() as stack:
        by_call.__enter__()
        stack.push(by_call)
        next(generator)
        stack.callback(generator.close)
        stack.enter_context(client.lock("stack"))
        stack.callback(client.lock("plain").acquire().release)
        with client.lock("after"):
            assert owner(client, "before") == owner(client, "after")
            assert len({owner(client, name) for name in ("before", "by-call", "generator", "stack", "plain")}) == 5


def test_cancelled_release_can_be_repeated(client, url):
    async def main():
        held = await AsyncClient(url).lock("again", durable=True, ttl=3600).acquire()
        release = asyncio.create_task(held.release())
        await asyncio.sleep(0)
        release.cancel()
        await asyncio.wait([release])
        await held.release()

    asyncio.run(main())
    assert client.read("again").state == "free"


def test_end_of_a_block_leaves_a_durable_lock_to_its_next_holder(client):
    with pytest.raises(LockLost), client.lock("handed", durable=True, ttl=3600) as first:
        second = client.renew(first.claim_id)
        first._claim.deadline = 0  # an hour later
    assert client.verify("handed", second.token)
