"""While the sidecar is away and 600 tasks wait for it, 100 others try a lock that nobody holds.

The app skips a job whose lock is busy, so the right result is an error.

events: sidecar-restarts
expected: sidecar-unreachable
"""

import asyncio

from jobs import Job, until
from sidelock import AsyncClient

client = AsyncClient()


async def export() -> None:
    await asyncio.sleep(until(2.1))
    with Job() as job:
        async with client.lock("exports", limit=20, wait=30):
            job.acquired()


async def clean_up() -> None:
    await asyncio.sleep(until(2.8))
    with Job() as job:
        if held := await client.try_lock("cleanup", wait=0.5):
            job.acquired()
            await held.release()
        else:
            job.outcome = "skipped-as-busy"


async def main() -> None:
    await asyncio.gather(*(export() for _ in range(600)), *(clean_up() for _ in range(100)))


asyncio.run(main())
