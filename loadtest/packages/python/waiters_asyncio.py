"""Many waiting tasks. `../waiters` describes the commands."""
# mypy: disable-error-code="import-not-found"

import asyncio
import collections
import contextlib
import json
import os
import statistics
import sys
import time
from collections.abc import Awaitable, Callable

import sidelock

WAIT = 600
client = sidelock.AsyncClient()
running: list[asyncio.Task[object]] = []


async def crowd(tasks: str, form: str) -> None:
    leader = await client.election("crowd/leader").campaign("me")

    async def use_permit() -> None:
        async with client.lock("crowd/permits", limit=20, wait=WAIT):
            pass

    async def work(number: int) -> str:
        account = client.lock(f"crowd/account/{number}", wait=WAIT)
        try:
            if form == "guard":
                await account.acquire()
                await use_permit()
                await account.release()
            else:
                async with account if form == "block" else contextlib.nullcontext():
                    await use_permit()
        except sidelock.LockError as error:
            return str(error.code)
        return ""

    outcomes = asyncio.gather(*map(work, range(int(tasks))))
    print("started", flush=True)
    errors = collections.Counter(await outcomes)
    print(json.dumps({"finished": errors.pop("", 0), "errors": errors, "leads": not leader.lost}))


async def rest(waiters: str, seconds: str) -> None:
    async def acquire_times(duration: float) -> list[float]:
        times, until = [], time.monotonic() + duration
        while (began := time.monotonic()) < until:
            async with client.lock("rest/free", wait=5):
                times.append(time.monotonic() - began)
        return times

    running.extend(asyncio.create_task(client.lock("rest/hot", wait=WAIT).acquire()) for _ in range(int(waiters)))
    print("started", flush=True)
    await asyncio.to_thread(input)
    await acquire_times(float(seconds) / 2)
    print(statistics.median(await acquire_times(float(seconds))) * 1e6)


async def holds(workers: str, seconds: str, hold_ms: str) -> None:
    count, hold = 0, int(hold_ms) / 1000

    async def work() -> None:
        nonlocal count
        while True:
            async with client.lock("holds", wait=60):
                count += 1
                if hold:
                    await asyncio.sleep(hold)

    running.extend(asyncio.create_task(work()) for _ in range(int(workers)))
    await asyncio.sleep(float(seconds) / 2)
    before, began = count, time.monotonic()
    await asyncio.sleep(float(seconds))
    print((count - before) / (time.monotonic() - began))


async def main() -> None:
    commands: dict[str, Callable[..., Awaitable[None]]] = {"crowd": crowd, "rest": rest, "holds": holds}
    await commands[sys.argv[1]](*sys.argv[2:])
    sys.stdout.flush()
    os._exit(0)


asyncio.run(main())
