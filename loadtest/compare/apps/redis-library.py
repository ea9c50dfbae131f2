"""Threads lock invoices with redis-py, at the sidecar's Redis port.

pods: 2
events: none failover
"""

import os
import random
import time
from concurrent.futures import ThreadPoolExecutor

import redis  # type: ignore[import-not-found]
from jobs import POD, Job, is_running

server = redis.Redis.from_url(os.environ["REDIS_URL"])


def work(number: int) -> None:
    invoices = random.Random(f"{POD}/{number}")
    while is_running():
        with Job() as job:
            try:
                with server.lock(f"invoices:{invoices.randrange(100)}", timeout=10, blocking_timeout=2):
                    job.acquired()
                    time.sleep(0.01)
            except redis.RedisError as error:
                job.outcome = type(error).__name__
                time.sleep(0.1)


with ThreadPoolExecutor(4) as pool:
    list(pool.map(work, range(4)))
