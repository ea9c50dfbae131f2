"""The queries that must have data: those of the dashboard, and the selectors of the alerts."""

import re
from typing import NamedTuple

# Grafana's variables. The test scrapes every second, so 10 seconds contain ten scrapes.
VARIABLES = {"$__rate_interval": "10s", "$cluster": ".*", "$class": ".*"}

# The chart records these.
ABSENT = {"sidelock:backup_overdue:seconds", "sidelock:drill_overdue:seconds"}

SELECTOR = re.compile(r"\b(?:up|sidelock[a-z0-9_:]*)(?:\{[^}]*\})?")


class Query(NamedTuple):
    source: str
    promql: str


def of_dashboard(dashboard):
    """The query of each target."""
    queries = []
    for panel in dashboard["panels"]:
        for target in panel.get("targets", []):
            promql = target["expr"]
            for name, value in VARIABLES.items():
                promql = promql.replace(name, value)
            queries.append(Query(f"panel {panel['title']!r}", promql))
    return queries


def of_alerts(alerts):
    """Each selector once. Whether an alert fires depends on the numbers, but there must be some.

    Counters of failures must exist, with the value 0, before the first failure. Otherwise `increase` misses it."""
    sources = {}
    for alert in alerts:
        for selector in SELECTOR.findall(alert["query"]):
            if selector not in ABSENT:
                sources.setdefault(selector, f"alert {alert['name']}")
    return [Query(source, selector) for selector, source in sources.items()]
