"""500 workers of one process hold one lock again and again, each time for a millisecond.

seconds: 20
"""

import asyncio

from jobs import Job, is_running
from sidelock import AsyncClient

client = AsyncClient()


async def work() -> None:
    while is_running():
        with Job("a") as job:
            async with client.lock("a", wait=60):
                job.acquired()
                await asyncio.sleep(0.001)


async def main() -> None:
    await asyncio.gather(*(work() for _ in range(500)))


asyncio.run(main())
