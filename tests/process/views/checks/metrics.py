"""The metrics of each sidecar."""

import collections

from comparison import Comparison
from deployment import Deployment, Team
from pykit import exchange
from record import Claim, Record, total


def compare(deployment: Deployment, team: Team, check: Comparison) -> None:
    for pod in team.pods:
        lines = [it.rsplit(" ", 1) for it in exchange(pod.admin, "GET", "/metrics")[1].splitlines() if it.startswith("sidelock_")]
        shown = collections.defaultdict(float, {series: float(value) for series, value in lines})
        claims = [it for it in team.record.claims if it.pod == pod.name]
        for series, count in _counts(claims).items():
            check.equal(series, pod.name, shown[series], count)
        for lock in team.record.locks():
            label = f'{{class="{team.name}/{lock.partition("/")[0]}"}}'
            _compare_class(team.record, [it for it in claims if it.lock == lock], shown, label, pod.name, check)


def _counts(claims: list[Claim]) -> dict[str, int]:
    return {
        "sidelock_grants_total": sum(it.has_held for it in claims),
        "sidelock_local_grants_total": sum(it.is_local for it in claims),
        "sidelock_wait_seconds_count": sum(it.has_held and it.has_waited for it in claims),
    } | {f'sidelock_claims_ended_total{{state="{state}"}}': sum(it.end_state == state for it in claims) for state in ("released", "expired", "lost")}


def _compare_class(record: Record, claims: list[Claim], shown: dict[str, float], label: str, pod: str, check: Comparison) -> None:
    waits = [record.wait(it).length for it in claims if it.has_held and it.has_waited]
    holds = [record.hold(it).length for it in claims if it.has_held]
    counts = {
        "sidelock_class_wait_seconds_count": len(waits),
        "sidelock_class_hold_seconds_count": len(holds),
        "sidelock_class_timeouts_total": sum(it.outcome == "wait-timeout" for it in claims),
        "sidelock_class_refused_tries_total": sum(it.outcome == "lock-held" for it in claims),
        "sidelock_class_losses_total": sum(it.end == "lost" for it in claims),
    }
    for name, count in counts.items():
        check.equal(name, f"{label} at {pod}", shown[name + label], count)
    for name, times in (("sidelock_class_wait_seconds_sum", waits), ("sidelock_class_hold_seconds_sum", holds)):
        check.within(name, f"{label} at {pod}", shown[name + label], total(times))
