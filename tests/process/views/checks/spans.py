"""The spans of each claim."""

from comparison import Comparison
from deployment import Deployment, Team
from received_spans import Span, traces
from record import LONG_WAIT, Claim, Range, Record


def compare(deployment: Deployment, team: Team, check: Comparison) -> None:
    compare_holds(deployment, team, check)
    received, record = traces(deployment.collector.bodies), team.record
    for claim in record.claims:
        spans = received.get(claim.trace_id, [])
        for name, count in _expected_counts(record, claim).items():
            check.within(f"a claim has as many {name} as it should", claim, sum(it.name == name for it in spans), count)
        for span in spans:
            if span.name == "lock.acquire":
                _compare_outcome(claim, span, check)
            if span.name in ("lock.acquire", "lock.long_wait", "lock.wait") and claim.has_waited:
                _compare_wait(record, claim, span, check)
                _compare_blocker(record, claim, span, received, check)
        check.equal("each span has its own id", claim, len({it.span_id for it in spans}), len(spans))
        noise = {name for it in spans for name in it.attributes} & {"busy_ns", "idle_ns"}
        check.holds("no attribute is always zero", claim, not noise, noise)
    of_apps = {claim.trace_id for it in deployment.teams for claim in it.record.claims}
    strays = [spans[0].name for trace_id, spans in received.items() if trace_id not in of_apps and not any(map(_may_start_trace, spans))]
    check.holds("releases and reads start no trace", team.name, not strays, f"{len(strays)} traces of {set(strays)}")


def compare_holds(deployment: Deployment, team: Team, check: Comparison) -> None:
    received = traces(deployment.collector.bodies)
    for claim in team.record.claims:
        spans = [it for it in received.get(claim.trace_id, []) if it.name == "lock.hold"]
        check.equal("each sampled hold has one lock.hold", claim, len(spans), int(claim.is_sampled and claim.has_held))
        for span in spans:
            check.within("lock.hold has the time held", claim, span.attributes.get("lock.hold.duration"), team.record.hold(claim).length)
            check.equal("lock.hold has the end", claim, span.attributes.get("lock.end.state"), claim.end_state)


def _may_start_trace(span: Span) -> bool:
    is_failure = "error.type" in span.attributes or span.attributes.get("http.response.status_code", 0) >= 400
    return is_failure or span.name in ("raft.entry", "raft.commit", "lock.apply")


def _expected_counts(record: Record, claim: Claim) -> dict[str, Range]:
    waited = record.wait(claim).length
    waits = claim.is_sampled and claim.has_waited
    # The leader traces only the operations of sessions. A sidecar keeps the waiters for a delegation to itself.
    is_traced_by_leader = not claim.is_durable and not any(it.is_local for it in record.on(claim.lock))
    return {
        "lock.acquire": Range(claim.is_sampled, claim.is_sampled),
        "lock.long_wait": Range(waited.least >= LONG_WAIT, claim.has_waited and waited.most >= LONG_WAIT),
        "lock.wait": Range(waits and is_traced_by_leader, waits),
    }


def _compare_outcome(claim: Claim, span: Span, check: Comparison) -> None:
    if claim.outcome != "hang-up":
        check.equal("lock.acquire has the outcome", claim, span.attributes.get("lock.outcome"), claim.outcome)
    if claim.has_held:
        shown = [span.attributes.get(f"lock.{it}", False) for it in ("token", "cached", "contended")]
        check.equal("lock.acquire describes the grant", claim, shown, [claim.token, claim.is_local, claim.has_waited])


def _compare_wait(record: Record, claim: Claim, span: Span, check: Comparison) -> None:
    waited = record.wait(claim).length
    check.within(f"{span.name} has the time waited", claim, span.attributes.get("lock.wait.duration"), waited)
    check.holds("no span has the length zero", f"{span.name} of {claim}", span.seconds > 0, span.seconds)
    check.within(f"{span.name} has its length", claim, span.seconds, Range(0, 1e-5) if span.name == "lock.wait" else waited)


def _compare_blocker(record: Record, claim: Claim, span: Span, received: dict[str, list[Span]], check: Comparison) -> None:
    blockers = record.blockers(claim, at_leader=span.name == "lock.wait")
    service, owner, duration = (span.attributes.get(f"lock.holder.{it}") for it in ("service", "owner", "duration"))
    if (claim.outcome, span.name) == ("hang-up", "lock.acquire"):  # The span ends before the leader reports.
        check.equal("lock.acquire guesses no blocker after a hang-up", claim, service, None)
        return
    if claim.is_late_timeout and (span.name, service) == ("lock.acquire", None):
        return
    if not check.among(f"{span.name} names the service that blocked it most", claim, service, {it.service for it in blockers}):
        return
    holds = {it.owner: it for it in blockers if it.service == service}
    if not check.among(f"{span.name} names that service's longest hold", claim, owner, holds):
        return
    blocker = holds[str(owner)]
    check.within(f"{span.name} has that hold's part of the wait", claim, duration, blockers[blocker])
    hold_spans = [(it.trace_id, it.span_id) for it in received.get(blocker.trace_id, []) if it.name == "lock.hold"]
    check.equal(f"{span.name} links to that hold alone, if it is sampled", claim, span.links, hold_spans)
