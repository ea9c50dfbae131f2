"""1,500 readers and 1,500 writers of one pod wait for a lock that another pod holds for two seconds.

pods: 2
seconds: 20
"""

import asyncio
from typing import Literal

from jobs import POD, Job
from sidelock import AsyncClient

Mode = Literal["exclusive", "shared"]
MODES: tuple[Mode, Mode] = ("exclusive", "shared")
client = AsyncClient()


async def work(seconds: float, mode: Mode) -> None:
    with Job("a") as job:
        async with client.lock("a", mode=mode, wait=60):
            job.acquired()
            await asyncio.sleep(seconds)


async def crowd() -> None:
    await asyncio.sleep(0.2)
    await asyncio.gather(*(work(0, mode) for _ in range(1500) for mode in MODES))


asyncio.run(work(2, "exclusive") if POD else crowd())
