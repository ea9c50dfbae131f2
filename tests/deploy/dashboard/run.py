#!/usr/bin/env python3
"""Tests the dashboard, the alerts and the runbooks with a real cluster under load and a real Prometheus.

    tests/deploy/dashboard/run.py PATH_OF_SIDELOCK

Starts three nodes, two sidecars, and a Prometheus that scrapes them every second with the rules of helm/. The test
waits until every query of the dashboard and every selector of the alerts returns a number, and lists those that do not
within DATA_TIMEOUT. Then it runs each `sh` block of the runbooks.
"""

import contextlib
import importlib.machinery
import importlib.util
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time

import load
import queries
import runbooks
from prometheus import Prometheus

ROOT = os.path.abspath(os.path.join(os.path.dirname(__file__), "..", "..", ".."))
FILES = os.path.join(ROOT, "helm", "sidelock", "files")
DATA_TIMEOUT = 60.0  # seconds; after a rare event, a rate needs two more scrapes


def load_demo():
    """Loads demo/run, which has no .py in its name, to use its cluster."""
    loader = importlib.machinery.SourceFileLoader("demo", os.path.join(ROOT, "demo", "run"))
    module = importlib.util.module_from_spec(importlib.util.spec_from_loader("demo", loader))
    loader.exec_module(module)
    return module


def check_queries(prometheus, screen):
    """Repeats all queries until each has data. Returns (number of queries, number of failures)."""
    with open(os.path.join(FILES, "dashboard.json")) as file:
        wanted = queries.of_dashboard(json.load(file))
    wanted += queries.of_alerts(prometheus.alerts())
    missing = dict.fromkeys(wanted)
    until = time.monotonic() + DATA_TIMEOUT
    while missing and time.monotonic() < until:
        prometheus.wait_for_scrape()
        reasons = {query: prometheus.missing(query.promql) for query in missing}
        missing = {query: reason for query, reason in reasons.items() if reason}
        screen.progress(f"{len(wanted) - len(missing)} of {len(wanted)} queries have data")
    for query, reason in missing.items():
        screen.say(f"{query.source}: {reason}: {query.promql}")
    broken = [alert for alert in prometheus.alerts() if alert["health"] != "ok"]
    for alert in broken:
        screen.say(f"{alert['name']} cannot be evaluated: {alert.get('lastError')}")
    screen.say(f"{len(wanted) - len(missing)} of {len(wanted)} queries have data")
    return len(wanted), len(missing) + len(broken)


def check_runbooks(cluster, environment, demo, screen):
    """Runs each block. Returns (number of blocks, number of failures)."""
    blocks = runbooks.blocks(os.path.join(ROOT, "docs", "runbooks"))
    failed = 0
    for file, block in blocks:
        # Some blocks change the leader.
        leader = cluster.core_http[demo.wait_for("a leader", cluster.leader)]
        error = runbooks.attempt(block, environment | {"SIDELOCK_CORE_URL": f"http://{leader}"})
        if error:
            failed += 1
            screen.say(f"{file}: {error}\n{block}")
    screen.say(f"{len(blocks) - failed} of {len(blocks)} command blocks of the runbooks succeeded")
    return len(blocks), failed


def set_policy(binary, cluster, demo):
    """Sets a budget that most waits under the load exceed."""
    leader = cluster.core_http[demo.wait_for("a leader", cluster.leader)]
    policies = os.path.join(ROOT, "tests", "deploy", "dashboard", "policies.yaml")
    subprocess.run([binary, "policies", "apply", policies, "--core-url", f"http://{leader}"], check=True)


def check(binary, directory, demo, screen):
    """Returns (number of checks, number of failures)."""
    with contextlib.ExitStack() as running:
        cluster = demo.Cluster(binary, directory, screen)
        # Without these limits, the ratios of the row "Memory" have no data.
        for node in cluster.cores.values():
            node.command.append("--table-quota=256Mi")
        for sidecar in cluster.sidecars:
            sidecar.command.append("--memory-budget=80Mi")
        running.callback(cluster.stop)
        cluster.start()
        set_policy(binary, cluster, demo)
        jobs = {"sidelock-core": cluster.core_http.values(), "sidelock-sidecar": cluster.sidecars_http}
        prometheus = Prometheus(directory, demo, os.path.join(FILES, "rules.yaml"), jobs)
        running.callback(prometheus.stop)
        prometheus.start()
        screen.say(f"three nodes, two sidecars and Prometheus at {prometheus.address} are up; logs: {directory}")
        running.enter_context(load.Load(cluster.sidecars_http))
        environment = {
            "PATH": os.pathsep.join([os.path.dirname(binary), os.environ["PATH"]]),
            "SIDELOCK_URL": "http://" + cluster.sidecars_http[0],
            "SIDELOCK_DATA_DIR": f"{directory}/core-1",
            "PROMETHEUS_URL": "http://" + prometheus.address,
        }
        results = check_queries(prometheus, screen), check_runbooks(cluster, environment, demo, screen)
        return [sum(column) for column in zip(*results)]


def main():
    demo = load_demo()
    binary = os.path.abspath(sys.argv[1] if len(sys.argv) > 1 else "bin/sidelock")
    directory = tempfile.mkdtemp(prefix="sidelock-dashboard-")
    screen = demo.Screen()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    try:
        checked, failed = check(binary, directory, demo, screen)
    except demo.Failed as failure:
        screen.say(f"FAILED: {failure}")
        checked = failed = 1
    if failed:
        print(f"Logs are kept in {directory}")
    else:
        shutil.rmtree(directory)
    print(f"{checked - failed} passed, {failed} failed, of queries and command blocks", flush=True)
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
