"""Jobs hold one of ten permits, and verify their token before they write.

pods: 2
events: none pod-dies
"""

import asyncio

from jobs import Job, arrive
from sidelock import AsyncClient

client = AsyncClient()


async def upload() -> None:
    with Job("uploads") as job:
        async with client.lock("uploads", limit=10, wait=1) as held:
            job.acquired()
            await asyncio.sleep(0.01)
            if not await client.verify("uploads", held.token):
                job.outcome = "token-refused"


asyncio.run(arrive(20, upload))
