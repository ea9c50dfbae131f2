"""5,000 tasks share ten permits, while their process leads an election.

Another pod first holds all permits for longer than the leader's lease, so the leader must renew while all tasks wait.

pods: 2
seconds: 12
"""

import asyncio

from jobs import POD, SECONDS, Job
from sidelock import AsyncClient

client = AsyncClient()


async def work(permits: int, seconds: float) -> None:
    with Job("pool") as job:
        async with client.lock("pool", limit=10, permits=permits, wait=30):
            job.acquired()
            await asyncio.sleep(seconds)


async def lead() -> None:
    await asyncio.sleep(0.2)
    with Job():
        leadership = await client.election("leader").campaign("me")
        await asyncio.gather(*(work(1, 0.005) for _ in range(5000)))
        leadership.check()


asyncio.run(work(10, SECONDS) if POD else lead())
