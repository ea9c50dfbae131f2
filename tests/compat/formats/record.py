#!/usr/bin/env python3
"""Writes a fixture with the binary of a release.

    tests/compat/formats/record.py NAME BINARY

The archive fixtures/NAME.tar.gz contains what kill -9 has left of a cluster:

    data-2          the leader, with an entry that is not committed
    data-3          a follower
    data-4          a follower that stopped early, so that it has stored an older table than the others
    state-a         the state directory of a sidecar
    backup          if the release has backups
    expected.json   the release's own answers, its table version and its greatest token

Node 1 has founded the cluster and was removed. `make build` in a checkout of the release gives its binary.
"""

import contextlib
import http.client
import json
import sys
import tarfile
import tempfile
from pathlib import Path
from typing import NamedTuple

sys.path.append(str(Path(__file__).resolve().parents[2]))

from pykit import Cluster, Failed, call, expect, lock_path, read, released_commits, stop_all, wait_for

HERE = Path(__file__).resolve().parent


class Fixture(NamedTuple):
    port: int  # the first of 20; the members' addresses are part of the data
    snapshot: bool = False
    durable: bool = False  # durable claims and policies
    backup: bool = False


FIXTURES = {
    "30decd0": Fixture(11_000),
    "30decd0-snapshot": Fixture(11_020, snapshot=True),
    "7d63024": Fixture(11_040, durable=True),
    **{commit: Fixture(11_060 + 20 * number, durable=True, backup=True) for number, commit in enumerate(released_commits()[1:])},
}
SNAPSHOT_ENTRIES = 100_000  # no release has a setting for this
HOUR_MS = 3_600_000
CONSENT_POLICY = """\
  - prefix: consent/
    max_claims: 10
    consent: {validators: [pod-b], needed: 1, within_ms: 3600000}
"""
CLASS_POLICY = "  - prefix: classes/nightly-\n    max_claims: 100\n"
TRACE = {"traceparent": "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"}


class Recorder:
    def __init__(self, fixture, cluster):
        self.fixture, self.cluster, self.directory = fixture, cluster, cluster.directory
        self.sidecars, self.locks, self.token, self.leader = {}, set(), 0, 1
        self.table_version = 0

    def address(self, offset):
        return f"127.0.0.1:{self.fixture.port + offset}"

    def admin(self, node=None):
        return self.address(10 + (node or self.leader))

    def start_node(self, node, *more):
        self.cluster.add_node(node, *more, grpc=self.address(node), http=self.admin(node)).start()

    def start_sidecar(self, name, *more):
        session = ["--session-ttl", "5m", "--state-dir", self.directory / f"state-{name}"]
        self.sidecars[name] = self.cluster.add_sidecar(f"pod-{name}", *session, *more)
        self.sidecars[name].start()

    def wait_for_sidecars(self):
        for sidecar in self.sidecars.values():
            sidecar.wait_until_normal()
            wait_for("the leader", lambda at=sidecar: at.get("/v1/locks/x?consistency=linearizable"))

    def operate(self, *words):
        wait_for(words, lambda: self.cluster.nodes[self.leader].run(*words, code=None), lambda done: done.returncode == 0)

    def claim(self, sidecar, claim_id, status, headers=(), **body):
        if "lock" in body:
            self.locks.add(body["lock"])
        if status == 202:
            body |= {"queue": True}
        answer = self.sidecars[sidecar].call("PUT", f"/v1/claims/{claim_id}", {"ttl_ms": HOUR_MS, **body}, TRACE | dict(headers))
        claim = expect(status, answer)
        self.token = max(self.token, claim.get("token") or 0)
        return claim

    def release(self, sidecar, claim_id):
        expect(204, self.sidecars[sidecar].call("DELETE", f"/v1/claims/{claim_id}"))

    def claim_locally(self, claim_id, lock, **more):
        """Uses a lock until the sidecar grants it by itself, and keeps it then."""
        for turn in range(100):
            is_local = self.claim("a", f"{claim_id}-{turn}", 201, lock=lock, **more)["local"]
            self.release("a", f"{claim_id}-{turn}")
            if is_local:
                break
        if not self.claim("a", claim_id, 201, lock=lock, **more)["local"]:
            raise Failed(f"{lock} is not delegated")

    def break_lock(self, lock, force, timeout=30):
        body = {"reason": "stuck", "force": force}
        status, answer = call(self.admin(), "POST", f"{lock_path(lock)}/break", body, timeout=timeout)
        if status not in (200, 202):
            raise Failed(f"break of {lock}: {answer}")

    def use_locks(self, p):
        """Makes every kind of claim and of history record, with names that begin with `p`."""
        details = {"priority": 3, "metadata": {"job": "größe"}}
        self.claim("a", f"{p}-holder", 201, lock=f"{p}/queue", owner=f"{p}-owner", value="v1", **details)
        self.claim("b", f"{p}-second", 202, lock=f"{p}/queue")
        self.claim("b", f"{p}-first", 202, lock=f"{p}/queue", priority=7)
        self.claim("b", f"{p}-left", 202, lock=f"{p}/queue")
        self.release("b", f"{p}-left")
        self.claim("b", f"{p}-refused", 409, lock=f"{p}/queue")
        for name in "ab":
            self.claim(name, f"{p}-reader-{name}", 201, lock=f"{p}/shared", mode="shared")
            self.claim(name, f"{p}-permits-{name}", 201, lock=f"{p}/pool", mode="semaphore", permits=2, limit=5)
        self.claim("a", f"{p}-waiter", 202, lock=f"{p}/shared")
        self.claim("b", f"{p}-x", 201, lock=f"{p}-x/1", owner=f"{p}-one", priority=2)
        self.claim("b", f"{p}-y", 201, lock=f"{p}-y/1", owner=f"{p}-two")
        self.claim("b", f"{p}-xy", 202, lock=f"{p}-y/1", owner=f"{p}-one")
        self.claim("b", f"{p}-yx", 409, lock=f"{p}-x/1", owner=f"{p}-two", wait_ms=10_000)
        self.release("b", f"{p}-y")
        self.claim_locally(f"{p}-broken", f"{p}/broken")
        self.break_lock(f"{p}/broken", force=True)
        self.claim("b", f"{p}-revoked", 201, lock=f"{p}/revoked")
        self.break_lock(f"{p}/revoked", force=False)
        self.claim_locally(f"{p}-returned", f"{p}/returned", **details)
        self.sidecars["b"].read(lock_path(f"{p}/returned"))
        self.claim_locally(f"{p}-recalled", f"{p}/recalled")
        self.claim("b", f"{p}-try", 409, lock=f"{p}/recalled")
        if self.fixture.durable:
            self.claim("a", f"{p}-durable-0123456789abcdef", 201, lock=f"{p}/durable", durable=True)
        if self.table_version >= 5:
            self.use_version_5(p)
        if self.table_version >= 6:
            self.use_version_6(p)
        self.claim_locally(f"{p}-local", f"{p}/delegated")

    def use_version_5(self, p):
        """Sets the fields that this table version adds. All other claims fill its chunks of history and of free locks."""
        for name, status in (("b", 201), ("a", 202)):
            self.claim(name, f"{p}-candidate-{name}", status, {"prefer": "candidate"}, lock=f"{p}/election")
        first, second, third, pending = (f"{p}-{it}-0123456789abcdef" for it in ("first", "second", "third", "pending"))
        self.claim("b", first, 201, lock=f"{p}/renewed")  # not durable: a restart forgets how long those were held
        for claim_id in (second, third):
            self.claim("a", claim_id, 202, lock=f"{p}/renewed", durable=True)
        self.claim("a", pending, 202, lock=f"consent/{p}", durable=True)
        # The sidecar confirms a grant from the queue.
        self.release("b", first)
        wait_for("the hand-over", lambda: self.sidecars["a"].read(f"/v1/claims/{second}")["state"] == "granted")
        for claim_id in (second, third, pending):
            expect(200, self.sidecars["b"].call("POST", f"/v1/claims/{claim_id}/renew", {"ttl_ms": HOUR_MS // 2, "value": "v2"}))
        # A repeated order of two classes that end in a colon.
        for turn in range(2):
            for name in ("outer", "inner"):
                self.claim("b", f"{p}-{name}-{turn}", 201, lock=f"{p}-{name}:{turn}", owner=f"{p}-ordered-{turn}")
        # The list pauses delegations, with a hint in the log.
        self.claim_locally(f"{p}-listed", f"{p}/listed/1")
        read(self.admin(), f"/v1/locks?prefix={p}/listed/&consistency=linearizable")

    def use_version_6(self, p):
        """Puts two classes into the history and the lock order: a policy's prefix, and one within a Redis database."""
        for number, lock in enumerate((f"classes/nightly-{p}", f"db1/{p}:1")):
            self.claim("b", f"{p}-class-{number}", 201, lock=lock, owner=f"{p}-classes")

    def force_snapshot(self):
        """Each refused claim is a log entry that leaves no trace in the table."""
        self.start_sidecar("c", "--no-delegations")
        self.wait_for_sidecars()
        connection = http.client.HTTPConnection(self.sidecars["c"].http, timeout=60)
        for _ in range(SNAPSHOT_ENTRIES):
            connection.request("POST", "/v1/claims", b'{"lock":"early/queue"}', {"content-type": "application/json"})
            connection.getresponse().read()
        wait_for("a snapshot", lambda: list(self.directory.glob("data-1/snapshots/0/*.snap")))
        stop_all([self.sidecars.pop("c")], 30)

    def force_stored_table(self):
        """A node stores its table after at most 2,458 changed objects. Free locks share chunks, so these are all held at once."""
        def copies():
            return sum(it.read_bytes().count(b"middle-holder") for it in self.directory.glob("data-2/db/*.log"))

        before = copies()
        for turn in range(40):
            self.claim("b", f"many-{turn}", 201, locks=[{"name": f"z/{turn}/{number}"} for number in range(64)])
        for turn in range(40):
            self.release("b", f"many-{turn}")
        wait_for("the stored table", copies, lambda it: it > before)

    def replace_founder(self):
        """After a snapshot, the new nodes get that and not the long log."""
        for node in (2, 3, 4):
            self.start_node(node, "--join", self.address(1))
            self.operate("cluster", "add", str(node))
            self.operate("cluster", "promote", str(node))
        self.operate("cluster", "transfer", "2")
        self.leader = 2
        self.operate("cluster", "remove", "1")
        self.cluster.nodes[1].kill()
        self.wait_for_sidecars()

    def answers(self):
        paths = ["/v1/deadlocks", "/v1/lock-order", "/v1/sessions", *["/v1/policies"] * self.fixture.durable]
        paths += [lock_path(lock) + end for lock in sorted(self.locks) for end in ("", "/history")]
        return {path: read(self.admin(), f"{path}?consistency=cached") for path in paths}

    def play(self):
        self.start_node(1, "--peers", f"1={self.address(1)}")
        self.start_sidecar("a")
        self.start_sidecar("b", "--no-delegations")
        self.wait_for_sidecars()
        self.table_version = read(self.admin(), "/v1/cluster").get("table_version", 0)
        if self.fixture.durable:
            policies = self.directory / "policies.yaml"
            newer = CONSENT_POLICY * (self.table_version >= 5) + CLASS_POLICY * (self.table_version >= 6)
            policies.write_text("policies:\n  - prefix: jobs/\n    lock_delay_ms: 5000\n" + newer)
            self.operate("policies", "apply", policies)
        self.use_locks("early")
        if self.fixture.snapshot:
            self.force_snapshot()
        self.replace_founder()
        self.cluster.nodes[4].kill()
        self.use_locks("middle")
        self.force_stored_table()
        self.use_locks("late")
        for name in "ab":
            self.sidecars[name].kill()
        status = read(self.admin(), "/v1/cluster")
        expected = {"port": self.fixture.port, "cluster_id": status["cluster_id"], "token": self.token, "table_version": self.table_version}
        (self.directory / "expected.json").write_text(json.dumps(expected | {"answers": self.answers()}, indent=1))
        if self.fixture.backup:
            self.operate("backup", "--out", self.directory / "backup")
        self.cluster.nodes[3].kill()
        with contextlib.suppress(TimeoutError, Failed):
            self.propose_no_change()

    def propose_no_change(self):
        """From 60998d2 on, a break needs a quorum before it gets into the log."""
        if self.fixture.durable:
            call(self.admin(), "PUT", "/v1/policies/jobs%2F", {"lock_delay_ms": 5000}, timeout=1)
        else:
            self.break_lock("uncommitted", force=True, timeout=1)


def without_machine_details(member):
    if Path(member.name).name.startswith("LOG"):  # RocksDB's diagnostics
        return None
    member.uid, member.gid, member.uname, member.gname, member.mtime = 0, 0, "", "", 0
    return member


def main():
    if len(sys.argv) != 3 or sys.argv[1] not in FIXTURES:
        sys.exit(f"usage: record.py {'|'.join(FIXTURES)} BINARY")
    name, binary = sys.argv[1:]
    with tempfile.TemporaryDirectory() as directory:
        with Cluster(binary, directory, size=0) as cluster:
            Recorder(FIXTURES[name], cluster).play()
        with tarfile.open(HERE / f"fixtures/{name}.tar.gz", "w:gz") as archive:
            for file in ["data-2", "data-3", "data-4", "state-a", "expected.json", *["backup"] * FIXTURES[name].backup]:
                archive.add(f"{directory}/{file}", file, filter=without_machine_details)


if __name__ == "__main__":
    main()
