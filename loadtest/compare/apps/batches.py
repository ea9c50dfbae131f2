"""A consumer handles some single messages, and then a batch of 200 every three seconds. All take the same lock."""

import asyncio

from jobs import Job
from sidelock import AsyncClient

client = AsyncClient()


async def handle() -> None:
    with Job("offsets") as job:
        async with client.lock("offsets", wait=1):
            job.acquired()


async def main() -> None:
    for _ in range(30):
        await handle()
    for _ in range(2):
        await asyncio.sleep(3)
        await asyncio.gather(*(handle() for _ in range(200)))


asyncio.run(main())
