"""One pod uses a lock often. Then one request hangs with it for seven seconds, and five others wait.

page: open
"""

import asyncio

from jobs import Job
from sidelock import AsyncClient

client = AsyncClient()


async def request(delay: float = 0, work: float = 0) -> None:
    await asyncio.sleep(delay)
    with Job("orders/42") as job:
        async with client.lock("orders/42", wait=30):
            job.acquired()
            await asyncio.sleep(work)


async def main() -> None:
    for _ in range(60):
        await request()
    await asyncio.gather(request(work=7), *(request(delay=0.2) for _ in range(5)))
    for _ in range(30):
        await request()


asyncio.run(main())
