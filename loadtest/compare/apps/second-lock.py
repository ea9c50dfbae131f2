"""800 jobs, each with its own `owner`, wait for an index. Its holder needs a second lock, which is free."""

import asyncio

from jobs import Job
from sidelock import AsyncClient

client = AsyncClient()


async def rebuild() -> None:
    with Job() as job:
        index = await client.lock("index").acquire()
        try:
            await asyncio.sleep(1.5)
            async with client.lock("schema", wait=1):
                job.acquired()
        finally:
            await index.release()


async def update(number: int) -> None:
    await asyncio.sleep(0.2)
    with Job("index") as job:
        async with client.lock("index", wait=30, owner=f"update-{number}"):
            job.acquired()


async def main() -> None:
    await asyncio.gather(rebuild(), *map(update, range(800)))


asyncio.run(main())
