"""500 workers of one process hold one lock again and again, each time for a query that takes a millisecond.

seconds: 20
"""

import asyncio
import sys
from asyncio.subprocess import PIPE, Process

from jobs import Job, is_running
from sidelock import AsyncClient

DATABASE = "import sys, time\nfor query in sys.stdin: time.sleep(0.001); print(flush=True)"

client = AsyncClient()


async def work(database: Process) -> None:
    assert database.stdin and database.stdout
    while is_running():
        with Job("a") as job:
            async with client.lock("a", wait=60):
                job.acquired()
                database.stdin.write(b"\n")
                await database.stdout.readline()


async def main() -> None:
    database = await asyncio.create_subprocess_exec(sys.executable, "-c", DATABASE, stdin=PIPE, stdout=PIPE)
    await asyncio.gather(*(work(database) for _ in range(500)))
    await database.communicate(b"")


asyncio.run(main())
