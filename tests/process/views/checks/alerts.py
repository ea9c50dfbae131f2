"""The chart's alerts on lost locks, in a real Prometheus."""

from comparison import Comparison
from deployment import Deployment, Team


def compare(deployment: Deployment, team: Team, check: Comparison) -> None:
    prometheus = deployment.prometheus
    for pod in team.pods:
        # Else silence would prove nothing.
        ended = sum(it.has_held and it.pod == pod.name for it in team.record.claims)
        why_not = prometheus.missing(f'sum(sidelock_claims_ended_total{{instance="{pod.admin}", state=~"released|expired|lost"}}) >= {ended}')
        check.holds("Prometheus has scraped the end of each hold", pod.name, not why_not, why_not)
    pods_with_losses = {claim.pod for it in deployment.teams for claim in it.record.claims if claim.end_state == "lost"}
    rules = {it["name"]: it for it in prometheus.alerts()}
    for name, is_due in (("SidelockLeasesLost", len(pods_with_losses) > 0), ("SidelockLeasesLostWidely", len(pods_with_losses) > 1)):
        # The state alone may be from before the last scrape.
        shown = rules[name]["state"], prometheus.missing(rules[name]["query"])
        check.equal(f"{name} {'fires' if is_due else 'is quiet'}", name, shown, ("firing", None) if is_due else ("inactive", "no data"))
