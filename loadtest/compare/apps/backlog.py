"""3,000 tasks of one pod wait for a lock that another pod holds for two seconds.

pods: 2
seconds: 20
"""

import asyncio

from jobs import POD, Job
from sidelock import AsyncClient

client = AsyncClient()


async def work(seconds: float) -> None:
    with Job("a") as job:
        async with client.lock("a", wait=60):
            job.acquired()
            await asyncio.sleep(seconds)


async def crowd() -> None:
    await asyncio.sleep(0.2)
    await asyncio.gather(*(work(0) for _ in range(3000)))


asyncio.run(work(2) if POD else crowd())
