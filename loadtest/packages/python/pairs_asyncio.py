"""Prints the pairs per second of one task: pairs package|plain|redis SECONDS LOCK"""
# mypy: disable-error-code="import-not-found"

import asyncio
import os
import sys
import time
from collections.abc import Awaitable, Callable

import aiohttp
import redis.asyncio
import sidelock

way, seconds, name = sys.argv[1], float(sys.argv[2]), sys.argv[3]


async def rate(pair: Callable[[], Awaitable[None]], duration: float) -> float:
    count, began = 0, time.monotonic()
    while (elapsed := time.monotonic() - began) < duration:
        await pair()
        count += 1
    return count / elapsed


async def main() -> None:
    client = sidelock.AsyncClient()
    sidecar = aiohttp.ClientSession(os.environ["SIDELOCK_URL"], raise_for_status=True)
    server = redis.asyncio.Redis.from_url("redis://" + os.environ["REDIS_ADDRESS"]) if way == "redis" else None

    async def package() -> None:
        async with client.lock(name, wait=5):
            pass

    async def plain() -> None:
        async with sidecar.post("/v1/claims", json={"lock": name, "wait_ms": 5000}) as answer:
            claim = await answer.json()
        async with sidecar.delete("/v1/claims/" + claim["claim_id"]):
            pass

    async def with_redis() -> None:
        assert server
        async with server.lock(name, timeout=10, blocking_timeout=5):
            pass

    pair = {"package": package, "plain": plain, "redis": with_redis}[way]
    await rate(pair, seconds / 2)
    print(await rate(pair, seconds))
    await sidecar.close()


asyncio.run(main())
