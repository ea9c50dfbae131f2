"""Whether `contention` and the history show the longest wait that the apps have logged."""

import time

from pykit import Sidecar, lock_path  # type: ignore[import-not-found]
from results import JobRecord

REPORT_SECONDS = 3  # the time that a wait may need to reach a view
POLL_SECONDS = 0.5


class Views:
    def __init__(self, sidecar: Sidecar) -> None:
        self._sidecar = sidecar
        self._contended: list[tuple[float, str]] = []

    def poll_contention(self, second: float) -> None:
        items = self._sidecar.get("/v1/contention?scope=cluster").get("items", [])
        self._contended += [(second, item["lock"]) for item in items if item["waiters"]]

    def check(self, jobs: list[JobRecord], end: float) -> dict[str, bool]:
        """Call this after the apps have ended, at the second `end`. Returns nothing if no wait was long enough."""
        waits = [((job.acquired or job.ended or end) - job.began, job.began, job.lock) for job in jobs if job.lock]
        seconds, began, lock = max(waits, default=(0, 0, ""))
        if seconds < REPORT_SECONDS + POLL_SECONDS:
            return {}
        is_in_contention = any(name == lock and began < second < began + seconds for second, name in self._contended)
        deadline = time.monotonic() + REPORT_SECONDS
        while not (is_in_history := self._longest_in_history(lock) >= seconds / 2) and time.monotonic() < deadline:
            time.sleep(POLL_SECONDS)
        return {"contention": is_in_contention, "history": is_in_history}

    def _longest_in_history(self, lock: str) -> float:
        """The seconds of the longest wait or hold among the newest 1,000 records of the lock."""
        items = self._sidecar.read(f"{lock_path(lock)}/history?limit=1000")["items"]
        return float(max((item.get(it) or 0 for item in items for it in ("waited_ms", "held_ms")), default=0) / 1000)
