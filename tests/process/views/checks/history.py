"""The history of the lock table, and that of failed attempts."""

from comparison import Comparison
from deployment import Deployment, Team
from record import Claim, Json, Record

# The history has the cause that the cluster saw. After an outage, a release races with the end of its session.
CAUSES = {"released": ["released"], "expired": ["lease-expired"], "lost": ["released", "session-expired", "session-closed"]}


def read(team: Team, source: str) -> list[Json]:
    page = team.pods[-1].read(f"/v1/history?limit=1000&source={source}")
    assert "next_cursor" not in page, "the history has outgrown one page"
    return list(page["items"])


def compare(deployment: Deployment, team: Team, check: Comparison) -> None:
    _compare_holds(team, check, has_restarted=False)
    items = [it for source in ("table", "attempts") for it in read(team, source) if it["event"] == "left"]
    for claim in team.record.claims:
        own = [it for it in items if it["owner"] == claim.owner]
        if claim.has_held or not check.holds("lists each claim that got no lock", claim, bool(own), "no record"):
            continue
        if claim.is_durable and claim.outcome == "hang-up":  # The command that gives the claim back has no duration.
            events = [it["event"] for it in read(team, "table") if it["owner"] == claim.owner and "time" in it]
            check.equal("dates both ends of the wait", claim, events, ["queued", "left"])
        elif claim.has_waited:
            check.within_ms("has the time waited in vain", claim, own[-1].get("waited_ms"), team.record.wait(claim).length)
        else:
            check.equal("counts refused tries", claim, own[-1].get("refused_tries"), 1)


def compare_after_restart(deployment: Deployment, team: Team, check: Comparison) -> None:
    """Nodes keep failed attempts, and the durations of durable claims, only in memory."""
    _compare_holds(team, check, has_restarted=True)


def _compare_holds(team: Team, check: Comparison, has_restarted: bool) -> None:
    ends = [it for it in read(team, "table") if it["event"] == "ended"]
    for lock in team.record.locks():
        holders = {it.owner: it for it in team.record.holders(lock)}
        items = [it for it in ends if it["locks"][0]["name"] == lock]
        check.equal("lists or counts each hold once", lock, sum(it.get("unlisted_grants", 1) for it in items), len(holders))
        for item in items:
            if check.among("lists only holds", lock, item["owner"], holders) and "unlisted_grants" not in item:
                claim = holders[item["owner"]]
                _compare_facts(claim, item, check)
                if not (has_restarted and claim.is_durable):
                    _compare_times(team.record, claim, item, check)


def _compare_facts(claim: Claim, item: Json, check: Comparison) -> None:
    shown = item.get("app", {}).get("service"), item["locks"][0].get("token"), item.get("trace_id")
    check.equal("has service, token and trace", claim, shown, (claim.service, claim.token, claim.trace_id if claim.is_sampled else None))
    check.among("has the cause of the end", claim, item["cause"], CAUSES[claim.end_state])


def _compare_times(record: Record, claim: Claim, item: Json, check: Comparison) -> None:
    held = record.hold(claim).length
    if item["cause"] == "released":
        check.within_ms("has the time held", claim, item.get("held_ms"), held.measured_by_node() if claim.is_durable else held)
    if claim.has_waited:
        check.within_ms("has the time waited", claim, item.get("waited_ms"), record.wait(claim).length)
