"""Views of an incident while it lasts, and after much quiet traffic."""

import json

from comparison import Comparison
from deployment import Deployment, Team
from pykit import lock_path, run
from record import LONG_WAIT

BUSY_LOCK = "orders/1"  # its class gets the quiet traffic


def compare_during(deployment: Deployment, team: Team, check: Comparison) -> None:
    for lock, holder, waiters, contention, text, ranking in team.looks:
        check.equal("contention has the waiters and the blocker", lock, (contention["waiters"], contention.get("blocker")), (waiters, holder))
        check.holds("the table of contention names the blocker", lock, any(lock in it and holder in it for it in text.splitlines()), text)
        check.equal("the page ranks the holder first", lock, next(iter(ranking), None), holder)


def compare_afterwards(deployment: Deployment, team: Team, check: Comparison) -> None:
    record, pod = team.record, team.pods[-1]
    if not record.on(BUSY_LOCK):
        return
    page = pod.read(f"{lock_path(BUSY_LOCK)}/history?limit=1000")
    check.holds("the quiet traffic has dropped records", BUSY_LOCK, "dropped_up_to" in page and "queued" not in [it["event"] for it in page["items"]], page)
    for claim in record.on(BUSY_LOCK):
        if claim.has_waited and record.wait(claim).length.least >= LONG_WAIT:
            own = [it for it in page["items"] if it["owner"] == claim.owner and it["event"] in ("ended", "left")]
            check.within_ms("history has each long wait", claim, own[0].get("waited_ms") if own else None, record.wait(claim).length)
    ranking = json.loads(run(*team.ranking_command, pod.url, BUSY_LOCK).stdout)[BUSY_LOCK]
    check.equal("the page ranks the slow service first", BUSY_LOCK, next(iter(ranking), None), team.slow.service)
