"""Twenty jobs each hold a lock for longer than its lease.

seconds: 11
events: outage
"""

import time
from concurrent.futures import ThreadPoolExecutor

from jobs import Job, is_running
from sidelock import Client

client = Client()


def work(number: int) -> None:
    time.sleep(number / 20)
    with Job() as job, client.lock(f"imports/{number}") as held:
        job.acquired()
        while is_running():
            held.check()
            time.sleep(0.1)


with ThreadPoolExecutor(20) as pool:
    list(pool.map(work, range(20)))
