"""The web page's ranking "Who made others wait", for each lock and for all."""

import json

from comparison import Comparison
from deployment import Deployment, Team
from pykit import run
from record import total


def compare(deployment: Deployment, team: Team, check: Comparison) -> None:
    record = team.record
    rankings = json.loads(run(*team.ranking_command, team.pods[-1].url, "", *record.locks()).stdout)
    for prefix, shown in rankings.items():
        subject, locks = f"{team.name}/{prefix}", [prefix] if prefix else record.locks()
        caused = {name: total(record.caused_by(name, it) for it in locks) for name in {*shown, *(it.service for it in record.claims)}}
        for name, recorded in caused.items():
            check.within_ms("has the time that a service made others wait", f"{name} on {subject}", shown.get(name, 0), recorded)
        if (greatest := max(it.least for it in caused.values())) > 0:
            check.among("ranks the worst service first", subject, next(iter(shown), None), [it for it in caused if caused[it].most >= greatest])
