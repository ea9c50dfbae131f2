"""Threads move money between 20 accounts, with two nested locks in a fixed order.

pods: 2
"""

import random
import time
from concurrent.futures import ThreadPoolExecutor

from jobs import POD, Job, is_running
from sidelock import Client

client = Client()


def work(number: int) -> None:
    accounts = random.Random(f"{POD}/{number}")
    while is_running():
        first, second = (f"accounts/{it}" for it in sorted(accounts.sample(range(20), 2)))
        with Job() as job, client.lock(first, wait=5), client.lock(second, wait=5):
            job.acquired()
            time.sleep(0.005)


with ThreadPoolExecutor(4) as pool:
    list(pool.map(work, range(4)))
