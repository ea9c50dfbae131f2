#!/usr/bin/env python3
"""Tests the dashboard, the alerts and the runbooks with a real cluster under load and a real Prometheus.

    tests/deploy/dashboard/run.py PATH_OF_SIDELOCK

Starts three nodes, two sidecars, an injector, and a Prometheus that scrapes them every second with the rules of helm/. The test
waits until every query of the dashboard and every selector of the alerts returns a number, and lists those that do not
within DATA_TIMEOUT. Then it runs each `sh` and `promql` block of the runbooks. Nodes and sidecars have the settings of production.
"""

import contextlib
import json
import os
import shutil
import signal
import sys
import tempfile

sys.path.append(os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", ".."))

import load
import queries
import runbooks
from prometheus import Prometheus
from pykit import ROOT, Failed, Process, Report, reserve_address, stop_all, wait_for
from pykit.production import Credentials, ProductionCluster

FILES = os.path.join(ROOT, "helm", "sidelock", "files")
DATA_TIMEOUT = 60.0  # seconds; after a rare event, a rate needs two more scrapes


def check_queries(prometheus, report):
    """Repeats all queries until each has data."""
    with open(os.path.join(FILES, "dashboard.json")) as file:
        wanted = queries.of_dashboard(json.load(file))
    wanted += queries.of_alerts(prometheus.alerts())
    missing = dict.fromkeys(wanted)

    def all_have_data():
        nonlocal missing
        prometheus.wait_for_scrape()
        reasons = {query: prometheus.missing(query.promql) for query in missing}
        missing = {query: reason for query, reason in reasons.items() if reason}
        return not missing

    with contextlib.suppress(Failed):
        wait_for("data", all_have_data, seconds=DATA_TIMEOUT, pause=0)
    for query in wanted:
        report.ok(f"{query.source}: {query.promql}", query not in missing, missing.get(query))
    for alert in prometheus.alerts():
        if alert["health"] != "ok":
            report.ok(f"{alert['name']} can be evaluated", False, alert.get("lastError"))
    report.say(f"{len(wanted) - len(missing)} of {len(wanted)} queries have data")


def check_runbooks(cluster, environment, report):
    """Runs each block."""
    blocks = runbooks.blocks(os.path.join(ROOT, "docs", "runbooks"))
    for file, block in blocks:
        # Some blocks change the leader.
        error = runbooks.attempt(block, environment | {"SIDELOCK_CORE_URL": cluster.wait_for_leader().url})
        report.ok(file, not error, f"{error}\n{block}")


def set_policy(cluster):
    """Sets a budget that most waits under the load exceed."""
    policies = os.path.join(ROOT, "tests", "deploy", "dashboard", "policies.yaml")
    cluster.wait_for_leader().run("policies", "apply", policies)


def start_injector(binary, directory, cluster, running):
    """Returns its address."""
    address, files = reserve_address(), cluster.credentials.environment("core")
    flags = [f"--listen={address}", f"--tls-cert={files['SIDELOCK_TLS_CERT']}", f"--tls-key={files['SIDELOCK_TLS_KEY']}", "--image=sidelock"]
    flags += ["--core=127.0.0.1:5626", "--namespace=sidelock", "--kubernetes-version=1.34"]
    injector = Process("injector", [binary, "injector", *flags], f"{directory}/injector.log")
    running.callback(stop_all, [injector], patience=5.0)
    injector.start()
    return address


def check(binary, directory, report):
    with contextlib.ExitStack() as running:
        credentials = Credentials(binary, f"{directory}/tls")
        # Without these limits, the ratios of the row "Memory" have no data.
        cluster = running.enter_context(ProductionCluster(binary, directory, credentials, flags=["--table-quota=256Mi"]))
        for name in ("pod-1", "pod-2"):
            cluster.add_pod(name, "--memory-budget=80Mi")
        cluster.start()
        set_policy(cluster)
        jobs = {"sidelock-core": cluster.nodes_http, "sidelock-sidecar": [it.admin for it in cluster.sidecars]}
        jobs["sidelock-injector"] = [start_injector(binary, directory, cluster, running)]
        ca_files = dict.fromkeys(("sidelock-core", "sidelock-injector"), credentials.ca)
        prometheus = Prometheus(directory, os.path.join(FILES, "rules.yaml"), jobs, ca_files)
        running.callback(prometheus.stop)
        prometheus.start()
        report.say(f"three nodes, two sidecars and Prometheus at {prometheus.address} are up; logs: {directory}")
        running.enter_context(load.Load(cluster.sidecars_http))
        # With `kubectl exec`, commands have the certificate of the nodes.
        environment = credentials.environment("core") | {
            "PATH": os.pathsep.join([os.path.dirname(binary), os.environ["PATH"]]),
            "SIDELOCK_URL": "http://" + cluster.sidecars_http[0],
            "SIDELOCK_DATA_DIR": cluster.nodes[1].data,
            "PROMETHEUS_URL": "http://" + prometheus.address,
        }
        check_queries(prometheus, report)
        selector = 'sidelock_certificate_valid_seconds{job="sidelock-injector"}'
        report.ok("the injector reports the end of its certificate", prometheus.missing(selector) is None)
        check_runbooks(cluster, environment, report)


def main():
    binary = os.path.abspath(sys.argv[1] if len(sys.argv) > 1 else "bin/sidelock")
    directory = tempfile.mkdtemp(prefix="sidelock-dashboard-")
    report = Report(quiet=True)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    try:
        check(binary, directory, report)
    except Failed as failure:
        report.ok(failure, False)
    if report.failed:
        print(f"Logs are kept in {directory}")
    else:
        shutil.rmtree(directory)
    return report.finish("of queries and command blocks")


if __name__ == "__main__":
    sys.exit(main())
