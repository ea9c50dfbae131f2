"""A leader with the retry loop of the 0.5.0 manual. Each step takes a lock, which another pod holds for a moment.

pods: 2
seconds: 3
"""

import time

from jobs import POD, Job, is_running
from sidelock import Client, LockError

client = Client()


def lead() -> None:
    while is_running():
        try:
            with client.election("leader").campaign("me"):
                while is_running():
                    with client.lock("schedule"), Job():
                        time.sleep(0.05)
        except LockError as error:
            if not error.retryable:
                raise
            time.sleep(0.2)


if POD == 0:
    lead()
else:
    time.sleep(1)
    with Job() as job, client.lock("schedule", wait=5):
        job.acquired()
        time.sleep(0.5)
