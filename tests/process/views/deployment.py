"""The processes of the test: three nodes, the pods and apps of two teams, a receiver of spans, and a Prometheus."""

import contextlib
import dataclasses
import json
import sys
from typing import NamedTuple

from apps import PROGRAMS, App, bundle
from deploy.dashboard.prometheus import Prometheus
from process.contract.collector import Collector
from pykit import ROOT, Sidecar, clean_environment, run
from pykit.production import OTHER_TEAM, TEAM, Credentials, ProductionCluster
from record import Json, Period, Record

HISTORY_RECORDS = 2000


class Explanation(NamedTuple):
    """The output of `sidelock locks why`, at a time when the lock did not change."""

    lock: str
    during: Period
    json: Json
    text: str


class Look(NamedTuple):
    """What the views have shown while a holder hung, before any read of its lock."""

    lock: str
    holder: str  # the service
    waiters: int
    contention: Json
    contention_text: str
    ranking: Json


@dataclasses.dataclass
class Team:
    name: str
    pods: list[Sidecar]
    slow: App  # in the first pod
    fast: list[App]  # one in each pod
    record: Record = dataclasses.field(default_factory=Record)
    explanations: list[Explanation] = dataclasses.field(default_factory=list)
    looks: list[Look] = dataclasses.field(default_factory=list)
    ranking_command: list[str] = dataclasses.field(default_factory=list)

    def run(self, *arguments: str, pod: Sidecar | None = None) -> str:
        """Runs a command of `sidelock` in a pod."""
        pod = pod or self.pods[-1]
        return str(run(pod.command[0], *arguments, "--url", pod.url, env=clean_environment()).stdout)

    def run_json(self, *arguments: str, pod: Sidecar | None = None) -> Json:
        return dict(json.loads(self.run(*arguments, "--json", pod=pod)))


class Deployment(contextlib.ExitStack):
    def start(self, binary: str, directory: str) -> None:
        self.collector = self.enter_context(Collector())
        self.callback(self.collector.shutdown)
        env = clean_environment(OTEL_EXPORTER_OTLP_TRACES_ENDPOINT=self.collector.url, OTEL_BSP_SCHEDULE_DELAY="200")
        credentials = Credentials(binary, f"{directory}/tls")
        flags = ["--table-quota=256Mi", f"--history-records={HISTORY_RECORDS}"]
        self.cluster = self.enter_context(ProductionCluster(binary, directory, credentials, flags=flags, env=env))
        python, node = [sys.executable, "-B", f"{PROGRAMS}/app.py"], bundle("app.ts", directory)
        self.ranking_command = bundle("ranking.mjs", directory)
        self.teams = [
            self._add_team(TEAM, {"reports": python, "checkout": node, "billing": python, "search": node}),
            self._add_team(OTHER_TEAM, {"audit": node, "teller": python, "loans": python}),
        ]
        self.cluster.start()
        self.cluster.wait_for_leader().wait_for_table_version()
        jobs = {"sidelock-core": self.cluster.nodes_http, "sidelock-sidecar": [it.admin for it in self.cluster.sidecars]}
        self.prometheus = Prometheus(directory, f"{ROOT}/helm/sidelock/files/rules.yaml", jobs, {"sidelock-core": credentials.ca})
        self.callback(self.prometheus.stop)
        self.prometheus.start()

    def _add_team(self, team: str, services: dict[str, list[str]]) -> Team:
        """The first service is the slow one. All names contain the team's, so that a leak is easy to find."""
        pods = [self.cluster.add_pod(f"{team}-pod-{number}", "--memory-budget=80Mi", team=team) for number in range(1, len(services))]
        apps = []
        for (service, command), pod in zip(services.items(), [pods[0], *pods], strict=True):
            apps.append(App(f"{team}-{service}", pod, command))
            self.callback(apps[-1].kill)
        return Team(team, pods, apps[0], apps[1:], ranking_command=self.ranking_command)
