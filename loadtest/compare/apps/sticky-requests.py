"""Nine in ten requests for a cart reach its usual pod. Each gives up by `asyncio.timeout`.

pods: 2
"""

import asyncio
import random

from jobs import POD, Job, arrive
from sidelock import AsyncClient

client = AsyncClient()


async def request() -> None:
    cart = f"carts/{POD if random.random() < 0.9 else 1 - POD}/{random.randrange(3)}"
    with Job(cart) as job:
        async with asyncio.timeout(1), client.lock(cart, wait=60):
            job.acquired()
            await asyncio.sleep(0.002)


asyncio.run(arrive(75, request))
