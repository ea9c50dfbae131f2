"""Only the holder re-enters, not the next job of its thread."""

import asyncio
import concurrent.futures
import contextlib
import contextvars

import pytest
from sidelock import AsyncClient, LockError
from waits import in_thread


@pytest.mark.parametrize("own_context", [True, False])
@pytest.mark.parametrize("form", ["generator", "context manager", "exit stack", "acquire"])
def test_next_job_of_a_pooled_thread_is_a_stranger(client, name, form, own_context):
    def dependency():
        with client.lock(name, reentrant=True):
            yield

    def begin_request():
        if form == "generator":
            next(generator := dependency())
            stack.callback(generator.close)
        elif form == "context manager":
            (manager := contextlib.contextmanager(dependency)()).__enter__()
            stack.push(manager)
        elif form == "exit stack":
            stack.enter_context(client.lock(name, reentrant=True))
        else:
            stack.callback(client.lock(name, reentrant=True).acquire().release)

    def job():
        return contextvars.Context().run(begin_request) if own_context else begin_request()

    with concurrent.futures.ThreadPoolExecutor(1) as pool, contextlib.ExitStack() as stack:
        pool.submit(job).result()
        with pytest.raises(LockError, match="lock-held"):
            pool.submit(job).result()
    assert client.read(name).state == "free"


def test_caller_of_a_suspended_generator_is_a_stranger(client, name):
    def token():
        with client.lock(name, reentrant=True) as held:
            return held.token

    def tokens():
        with client.lock(name, reentrant=True) as held:
            yield held.token
            yield token()

    with contextlib.closing(tokens()) as generator:
        first = next(generator)
        with pytest.raises(LockError, match="lock-held"):
            token()
        assert next(generator) == first


@pytest.mark.parametrize("start", [lambda work: work(), lambda work: in_thread(work).result()], ids=["main thread", "other thread"])
def test_holder_reenters_in_every_form(client, name, start):
    @contextlib.contextmanager
    def wrapped():
        with client.lock(name, reentrant=True) as held:
            yield held

    def work():
        for form in (lambda: client.lock(name, reentrant=True), wrapped):
            with form() as outer, wrapped() as inner:
                assert inner.token == outer.token
            with contextlib.ExitStack() as stack:
                assert stack.enter_context(form()).token == stack.enter_context(form()).token
        with client.try_lock(name, reentrant=True) as outer, wrapped() as inner:
            assert inner.token == outer.token

    start(work)


def test_task_reenters_but_not_its_child(url, name):
    async def token():
        async with AsyncClient(url).lock(name, reentrant=True) as held:
            return held.token

    async def main():
        async with AsyncClient(url).lock(name, reentrant=True) as held:
            assert await token() == held.token
            with pytest.raises(LockError, match="lock-held"):
                await asyncio.create_task(token())

    asyncio.run(main())
