"""Three pods read a price list under a shared lock. The fourth changes it about twice a second.

pods: 4
"""

import asyncio

from jobs import POD, Job, arrive
from sidelock import AsyncClient

client = AsyncClient()


async def use() -> None:
    with Job("prices") as job:
        async with client.lock("prices", mode="shared" if POD else "exclusive", wait=2):
            job.acquired()
            await asyncio.sleep(0.01)


asyncio.run(arrive(50 if POD else 2, use))
