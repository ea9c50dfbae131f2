"""A thousand tasks of one process increment a counter."""

import asyncio

from jobs import Job
from sidelock import AsyncClient

client = AsyncClient()
count = 0


async def increment() -> None:
    global count
    with Job("counter") as job:
        async with client.lock("counter", wait=30):
            job.acquired()
            seen = count
            await asyncio.sleep(0.001)
            assert count == seen, "the lock has two holders"
            count += 1


async def main() -> None:
    await asyncio.gather(*(increment() for _ in range(1000)))


asyncio.run(main())
