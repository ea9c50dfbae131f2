"""The errors `wait-timeout` and `lock-held`, as the packages raise them."""

from comparison import Comparison
from deployment import Deployment, Team


def compare(deployment: Deployment, team: Team, check: Comparison) -> None:
    for claim in team.record.claims:
        if claim.outcome not in ("wait-timeout", "lock-held"):
            continue
        shown, during = claim.problem.get("holder", {}), team.record.decision(claim)
        if claim.is_late_timeout and not shown:
            continue
        named = shown.get("owner"), shown.get("app", {}).get("service")
        holders = {(it.owner, it.service): it for it in team.record.holders_during(claim.lock, during)}
        if not check.among(f"{claim.outcome} names the present holder", claim, named, holders):
            continue
        holder = holders[named]
        check.equal(f"{claim.outcome} says whether the holder is durable", claim, shown.get("durable", False), holder.is_durable)
        if holder.is_durable:
            check.within_ms(f"{claim.outcome} says when a durable hold ends", claim, shown.get("expires_in_ms"), holder.lease_left(during))
