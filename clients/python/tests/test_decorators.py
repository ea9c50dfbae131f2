"""A decorated function is locked for its whole run, or refused."""

import asyncio
import concurrent.futures
import contextlib
import functools

import pytest
from sidelock import AsyncClient, current_lock
from waits import in_thread


def hidden(function):
    @functools.wraps(function)
    def wrapper():
        return function()

    return wrapper


def generator():
    yield pytest.fail("it runs")


async def async_generator():
    yield pytest.fail("it runs")


async def coroutine():
    pytest.fail("it runs")


LAZY = [generator, async_generator, contextlib.contextmanager(generator), contextlib.asynccontextmanager(async_generator)]


@pytest.mark.parametrize("function", [*LAZY, coroutine])
def test_work_that_would_follow_the_release_is_refused(client, name, function):
    with pytest.raises(TypeError, match="after the release"):
        client.lock(name)(hidden(function))()
    assert client.read(name).state == "free"


@pytest.mark.parametrize("function", [*LAZY, coroutine])
def test_async_client_refuses_such_work_too(url, name, function):
    async def returns_it():
        return function()

    for decorated in (returns_it, *([hidden(function)] if function in LAZY else [])):
        with pytest.raises(TypeError, match="after the release"):
            asyncio.run(AsyncClient(url).lock(name)(functools.wraps(function)(hidden(decorated)))())


def test_task_from_a_plain_function_never_starts(client, name):
    async def main():
        with pytest.raises(TypeError, match="after the release"):
            client.lock(name)(lambda: asyncio.create_task(coroutine()))()
        await asyncio.sleep(0)

    asyncio.run(main())


def test_wrapper_that_does_the_work_itself_is_accepted(client, name):
    def states():
        yield client.read(name).state

    assert client.lock(name)(functools.wraps(states)(lambda: list(states())))() == ["held"]


def test_returned_future_runs_under_the_lock(client, url, name):
    def states():
        return {client.read(name).state for _ in range(20)}

    async def start(how):
        return how(states)

    async def main():
        for how in (in_thread, lambda work: asyncio.create_task(asyncio.to_thread(work))):
            assert (await AsyncClient(url).lock(name)(start)(how)).result() == {"held"}

    future = client.lock(name)(in_thread)(states)
    assert isinstance(future, concurrent.futures.Future) and future.result(0) == {"held"}
    asyncio.run(main())


def test_arguments_name_the_lock(client, url):
    @client.lock(lambda source, target: [f"accounts/{source}", f"accounts/{target}"])
    def transfer(source, target):
        return list(current_lock().tokens)

    @AsyncClient(url).lock(lambda order, **_: f"orders/{order}")
    async def pay(order, amount):
        await asyncio.sleep(0)
        return client.verify(f"orders/{order}", current_lock().token)

    async def main():
        return await asyncio.gather(pay(1, amount=5), pay(order=2, amount=5))

    assert transfer(1, target=2) == ["accounts/1", "accounts/2"]
    assert asyncio.run(main()) == [True, True]
    with pytest.raises(LookupError, match="decorates"):
        current_lock()
    with pytest.raises(TypeError, match="only decorate"), client.lock(lambda: "a"):
        pass
