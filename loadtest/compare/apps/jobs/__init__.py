"""The clock of the Python apps, and the log of their jobs. results.py describes that log; jobs.go is the same for Go."""

import asyncio
import itertools
import os
import random
import time
from collections.abc import Callable, Coroutine
from typing import Self

from sidelock import LockError

POD = int(os.environ["COMPARE_POD"])
SECONDS = float(os.environ["COMPARE_SECONDS"])
_START = float(os.environ["COMPARE_START"])
_numbers = itertools.count()
random.seed(POD)


def now() -> float:
    """Seconds since the common start of all pods."""
    return time.time() - _START


def until(second: float) -> float:
    return max(0, second - now())


def is_running() -> bool:
    return now() < SECONDS


async def arrive(per_second: float, job: Callable[[], Coroutine[None, None, None]]) -> None:
    """Starts jobs at irregular times, whether or not earlier ones have ended. Each run has the same times."""
    due, gaps = 0.0, random.Random(POD)
    async with asyncio.TaskGroup() as tasks:
        while (due := due + gaps.expovariate(per_second)) < SECONDS:
            await asyncio.sleep(until(due))
            tasks.create_task(job())


class Job:
    """A block that counts as done, unless `outcome` changes or the block raises. Only a LockError or a timeout is caught.

    If the job names its `lock`, the views are checked for its wait."""

    def __init__(self, lock: str = "-") -> None:
        self.outcome, self._lock, self._number = "done", lock, next(_numbers)

    def __enter__(self) -> Self:
        self._log("begin", self._lock)
        return self

    def acquired(self) -> None:
        self._log("acquired", "-")

    def __exit__(self, _type: object, error: BaseException | None, _traceback: object) -> bool | None:
        if error:
            self.outcome = error.code if isinstance(error, LockError) else type(error).__name__
        self._log("end", self.outcome)
        return isinstance(error, LockError | TimeoutError)

    def _log(self, step: str, detail: str) -> None:
        os.write(1, f"{self._number} {now():.6f} {step} {detail}\n".encode())


time.sleep(until(0))
