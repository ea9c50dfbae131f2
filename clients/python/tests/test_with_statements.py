"""Nested blocks share an owner, whatever bytecode this version of Python has for them."""

import asyncio
import contextlib

import pytest
from sidelock import AsyncClient, _with_statements
from waits import LONG


@pytest.mark.parametrize("is_wrapped", [False, True])
def test_tasks_get_a_deadlock(url, name, is_wrapped):
    def plain(suffix):
        return AsyncClient(url).lock(name + suffix, wait=LONG)

    @contextlib.asynccontextmanager
    async def wrapped(suffix):
        async with plain(suffix):
            yield

    lock, both = wrapped if is_wrapped else plain, asyncio.Barrier(2)

    async def job(outer, inner):
        async with lock(outer), both, lock(inner):
            pass

    async def main():
        return await asyncio.gather(job("a", "b"), job("b", "a"), return_exceptions=True)

    assert [error.code for error in asyncio.run(main()) if error] == ["deadlock"]


def test_long_function_that_python_has_optimised(url, client):
    lines = [
        "async def job():",
        *(f"    _ = {number}.5" for number in range(300)),
        "    with client.lock('a') if client else None:",
        "        async with tasks.lock('b'):",
        "            return {client.read(it).holders[0].owner for it in 'ab'}",
    ]
    exec("\n".join(lines), scope := {"client": client, "tasks": AsyncClient(url)})
    assert {len(asyncio.run(scope["job"]())) for _ in range(12)} == {1}


@pytest.mark.parametrize("pattern", ["", " UNKNOWN"], ids=["calls look the same", "statements differ"])
def test_unknown_bytecode_is_reported(monkeypatch, caplog, pattern):
    monkeypatch.setattr(_with_statements, "_after_marker", lambda *_: pattern)
    assert _with_statements._patterns.__wrapped__() == ()
    assert "deadlocks of nested blocks go undetected" in caplog.text
