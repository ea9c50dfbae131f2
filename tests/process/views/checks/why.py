"""`sidelock locks why`, which the scenes have run while claims waited."""

from comparison import Comparison
from deployment import Deployment, Team
from record import Interval


def compare(deployment: Deployment, team: Team, check: Comparison) -> None:
    record = team.record
    for lock, during, shown, text in team.explanations:
        holders = {it.owner: it for it in record.holders(lock) if it.decided < during[0] < it.ending}
        waiters = [it.owner for it in record.on(lock) if it.queued < during[0] < it.decided]
        check.equal("lists the waiters in their order", lock, ([it["owner"] for it in shown["queue"]], shown["queue_length"]), (waiters, len(waiters)))
        check.holds("the text names each holder's service", lock, all(it.service in text for it in holders.values()), text)
        check.equal("the text says whether a holder is durable", lock, "durable" in text, any(it.is_durable for it in holders.values()))
        listed = {it.get("user", it)["owner"]: it for it in shown["holders"]}
        if not check.equal("lists the holders", lock, sorted(listed), sorted(holders)):
            continue
        for owner, holder in holders.items():
            item, hold = listed[owner], record.hold(holder)
            if not item.get("delegated"):  # else the time is that of the delegation
                so_far = Interval((hold.certain[0], during[0]), (hold.possible[0], during[1]))
                check.within_ms("has the time held", holder, item["held_ms"], so_far.length.measured_by_node())
            check.equal("says whether a holder is durable", holder, item.get("durable", False), holder.is_durable)
            if holder.is_durable:
                check.within_ms("says when a durable hold ends", holder, item.get("expires_in_ms"), holder.lease_left(during))
