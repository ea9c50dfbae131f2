"""`sidelock contention`, for each pod and for the cluster."""

from comparison import Comparison
from deployment import Deployment, Team
from record import Claim, Json, Range, Record, total

SAMPLES_MAX = 20


def compare(deployment: Deployment, team: Team, check: Comparison) -> None:
    for scope, pod in [("cluster", team.pods[-1]), *(("pod", it) for it in team.pods)]:
        shown = team.run_json("contention", "--window", "1h", "--scope", scope, pod=pod)
        claims = [it for it in team.record.claims if scope == "cluster" or it.pod == pod.name]
        _compare_sums(team.record, claims, shown["total"], scope, f"the total at {pod.name}", check)
        # The leader counts a team's holds only while their lock is contended.
        holds = sum(it.has_held for it in claims)
        check.within(f"{scope}: counts holds", pod.name, shown["total"]["holds"], Range(holds if scope == "pod" else 1, holds))
        items = {it["lock"]: it for it in shown["items"]}
        times = [it["wait_ms"] for it in shown["items"]]
        check.equal(f"{scope}: the worst lock is first", pod.name, times, sorted(times, reverse=True))
        for lock in sorted({*items, *(it.lock for it in claims if it.has_waited or not it.has_held)}):
            own, item, subject = [it for it in claims if it.lock == lock], items.get(lock, {}), f"{lock} at {pod.name}"
            _compare_sums(team.record, own, item, scope, subject, check)
            _compare_samples(team.record, own, item, scope, subject, check)


def _compare_sums(record: Record, claims: list[Claim], shown: Json, scope: str, subject: str, check: Comparison) -> None:
    waits = [record.wait(it).length for it in claims if it.has_waited]
    check.equal(f"{scope}: counts each wait", subject, shown.get("waits"), len(waits))
    check.equal(f"{scope}: counts each refused try", subject, shown.get("refused_tries", 0), sum(it.outcome == "lock-held" for it in claims))
    check.within_ms(f"{scope}: has the time waited", subject, shown.get("wait_ms"), total(waits))
    if waits and "lock" in shown:
        longest = Range(max(it.least for it in waits), max(it.most for it in waits))
        check.within_ms(f"{scope}: has the longest wait", subject, shown["wait_max_ms"], longest)


def _compare_samples(record: Record, claims: list[Claim], shown: Json, scope: str, subject: str, check: Comparison) -> None:
    waiters, samples = {it.owner: it for it in claims if it.has_waited}, shown.get("samples", [])
    check.within(f"{scope}: has samples", subject, len(samples), Range(min(len(waiters), 1), min(len(waiters), SAMPLES_MAX)))
    for sample in samples:
        if not check.among(f"{scope}: a sample is a wait", subject, sample["owner"], waiters):
            continue
        claim = waiters[sample["owner"]]
        check.within_ms(f"{scope}: a sample has the time waited", claim, sample["waited_ms"], record.wait(claim).length)
        # Views show only the start of a durable claim's id.
        parts = {it.claim_id[:8]: part for it, part in record.blockers(claim, at_leader=scope == "cluster").items()}
        behind = sample.get("behind", "")[:8]
        if check.among(f"{scope}: a sample names its blocker", claim, behind, parts):
            check.within_ms(f"{scope}: a sample has the blocker's part", claim, sample.get("behind_ms"), parts[behind])
