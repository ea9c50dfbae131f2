"""No view shows a team anything of the other. The other modules check that its counts leave the other team out."""

from comparison import Comparison
from deployment import Deployment, Team
from pykit import exchange, lock_path
from received_spans import traces

PATHS = [
    "/v1/contention?window=1h&scope=cluster", "/v1/contention?window=1h&scope=pod", "/v1/history?limit=1000",
    "/v1/history?limit=1000&source=attempts", "/v1/locks", "/v1/lock-order", "/metrics",
]


def compare(deployment: Deployment, team: Team, check: Comparison) -> None:
    [other] = [it for it in deployment.teams if it is not team]
    secrets = {other.name, *(text for it in other.record.claims for text in (it.trace_id, it.claim_id) if text)}
    received, claims = traces(deployment.collector.bodies), team.record.claims
    views = {"spans": str([received.get(it.trace_id) for it in claims]), "errors": str([it.problem for it in claims]), "why": str(team.explanations)}
    for path in [*PATHS, *(f"{lock_path(it)}/why" for it in other.record.locks())]:
        status, views[path], _ = exchange(team.pods[-1].http, "GET", path)
        check.holds("a team can read its views", path, status == 200, views[path])
    for name, text in views.items():
        leaked = [it for it in secrets if it in text]
        check.holds("a view has no name, claim or trace of the other team", f"{name} of {team.name}", not leaked, leaked)
