"""The routes of a running node, the fields of its answers, and the fields that commands print with --json.

The releases have no OpenAPI document for these, so this module asks a cluster with holders, waiters and a deadlock.
"""

import contextlib
import http.client
import json
import subprocess

from pykit import Cluster, call, expect, read, wait_for

READS = """
    / /livez /readyz /metrics /ui/ /ui/live /v1/backup /v1/cluster /v1/fleet /v1/locks?limit=1
    /v1/locks?prefix=a&state=held&consistency=cached /v1/locks/a /v1/locks/pool /v1/locks/a/why /v1/locks/done/history?limit=9
    /v1/history?limit=99 /v1/deadlocks?limit=9 /v1/contention?window=10m&scope=cell&limit=9 /v1/lock-order /v1/waits
    /v1/sessions /v1/policies /v1/policies/ /v1/policies/p /v1/closures
""".split()
BEFORE_READS = [
    ("PUT", "/v1/policies/", {"owner": "all"}),
    ("PUT", "/v1/policies/p", {"owner": "team", "wait_budget_ms": 1000}),
    ("POST", "/v1/closures", {"prefix": "closed", "reason": "test", "grace_ms": 1000, "revoke": True}),
]
AFTER_READS = [
    ("POST", "/v1/locks/pool/break", {"reason": "test", "force": True}),
    ("DELETE", "/v1/policies/", None),
    ("DELETE", "/v1/policies/p", None),
    ("DELETE", "/v1/closures/closed", None),
    ("POST", "/v1/backup/drilled", {}),
    ("POST", "/v1/cluster/finalize", {}),
    # These need other nodes or clusters. A refusal shows that the route exists.
    *(("POST", f"/v1/cluster/{verb}", {}) for verb in ("add", "promote", "remove", "replace")),
    ("POST", "/v1/cluster/transfer", {"node": 1}),
    ("PUT", "/v1/fleet", {}),
    *(("POST", f"/v1/fleet/{path}", {}) for path in ("slots/1/give-away", "slots/1/open", "retire")),
]
COMMANDS = ["cluster status", "locks list", "locks get a", "locks why a", "claims list", "history", "policies list", "fleet status"]


def fields(value, path=""):
    """The path and the type of each value."""
    if isinstance(value, dict):
        return {it for name, child in value.items() for it in fields(child, f"{path}.{name.replace(' ', '_')}")}
    if isinstance(value, list):
        return {f"{path}[]"} | {it for child in value for it in fields(child, f"{path}[]")}
    return {f"{path}={type(value).__name__}"}


def answer(address, method, path, body=None):
    with contextlib.closing(http.client.HTTPConnection(address, timeout=30)) as connection:
        connection.request(method, path, *([] if body is None else [json.dumps(body), {"content-type": "application/json"}]))
        response = connection.getresponse()
        if response.status in (404, 405):
            return
        yield f"route {method} {path}", str(response.status)
        if "json" in response.getheader("content-type", ""):
            yield from ((f"field {method} {path}", it) for it in fields(json.load(response)))


def printed(binary, node, sidecar, command):
    urls = {"SIDELOCK_URL": f"http://{sidecar}", "SIDELOCK_CORE_URL": f"http://{node}"}
    done = subprocess.run([binary, *command.split(), "--json"], env=urls, capture_output=True, text=True, timeout=60)
    rest = done.stdout.strip() if done.returncode == 0 else ""
    while rest:
        value, end = json.JSONDecoder().raw_decode(rest)
        rest = rest[end:].lstrip()
        yield from ((f"output sidelock {command}", it) for it in fields(value))


def make_claims(sidecar):
    def claim(status, owner, lock, **more):
        path = f"/v1/claims/surface-claim-{owner}-{lock.replace('/', '-')}"
        expect(status, call(sidecar, "PUT", path, {"lock": lock, "owner": owner, "ttl_ms": 300_000, **more}))
        return path

    expect(204, call(sidecar, "DELETE", claim(201, "z", "done")))
    claim(201, "z", "pool", mode="semaphore", limit=3)
    claim(201, "x", "a", value="text", metadata={"key": "text"})
    claim(201, "y", "b")
    claim(202, "y", "a", queue=True, wait_ms=300_000)
    claim(409, "x", "b", wait_ms=20_000)
    # Two classes of locks in both orders.
    for owner, lock in [("v", "left/1"), ("v", "right/1"), ("w", "right/2"), ("w", "left/2")]:
        claim(201, owner, lock, wait_ms=20_000)


def has_quota(status):
    """A new cluster gets its quota a moment after it starts to serve. Early releases have none."""
    return "table_usage" not in status or status["table_usage"].get("quota_bytes") is not None


def names(binary, directory):
    with Cluster(binary, directory, size=1) as cluster:
        node, sidecar = cluster.nodes[1].http, cluster.add_sidecar("pod", "--no-delegations", "--session-ttl", "60s").http
        cluster.start()
        wait_for("the quota", lambda: read(node, "/v1/cluster"), has_quota)
        make_claims(sidecar)
        for request in [*BEFORE_READS, *(("GET", path) for path in READS)]:
            yield from answer(node, *request)
        for command in COMMANDS:
            yield from printed(binary, node, sidecar, command)
        for request in AFTER_READS:
            yield from answer(node, *request)
