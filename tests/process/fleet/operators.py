"""Each command and route of an operator answers for the whole fleet, or names the clusters that it does not cover.

    python3 tests/process/fleet/operators.py BINARY [-k TEST]
"""

import contextlib
import fcntl
import functools
import json
import os
import pty
import re
import select
import signal
import subprocess
import sys
import termios
import time
import unittest
import uuid

sys.path.append(os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", ".."))

from pykit import WAIT_SECONDS, call, eventually, lock_path
from secure_fleet import RULES, SecureFleet

UNAVAILABLE = 69


def rules(node, kind):
    return {it["prefix"]: it for it in node.request("GET", f"/v1/{kind}")[1]["items"]}


class FleetTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.fleet = PROCESSES.enter_context(SecureFleet())
        cls.addClassCleanup(cls.fleet.close)
        cls.fleet.start(BINARY)
        cls.main, cls.eu = cls.fleet.main, cls.fleet.eu

    def wait_until_learner_is_missed(self):
        eventually(lambda: [it["reachable"] for it in self.eu.request("GET", "/v1/cluster")[1]["members"]], lambda seen: seen == [True, False])

    def take(self, lock):
        """Returns the token of a durable claim."""
        path, body = f"/v1/claims/{uuid.uuid4().hex}", {"lock": lock, "durable": True, "ttl_ms": 600_000}
        return eventually(lambda: call(self.fleet.sidecar, "PUT", path, body), lambda seen: seen[0] in (200, 201))[1]["token"]

    def free(self, lock):
        self.assertIn("freed", self.main.run("locks", "break", lock, "--reason", "test", "--force").stdout)

    def apply(self, policies, *options, code=0):
        return self.main.run("policies", "apply", "-", *options, stdin=json.dumps({"policies": policies}), code=code)

    def prefixes(self, kind):
        return [list(rules(node, kind)) for node in (self.main, self.eu)]


class Operators(FleetTest):
    def test_a_node_names_the_cluster_of_a_lock(self):
        lock = "named/{eu}"
        requests = [("GET", path, None) for path in ("", "?wait_ms=600000", "/why", "/history", "/events")]
        for method, path, body in [*requests, ("POST", "/verify", {"token": 1}), ("POST", "/break", {"reason": "x"})]:
            status, problem, _ = self.main.request(method, lock_path(lock) + path, body)
            self.assertEqual((status, problem["code"], problem["cluster"]), (421, "wrong-cluster", "eu"), path)
            self.assertIn(self.eu.http, problem["addresses"])
        self.assertNotIn("missing_clusters", self.eu.request("GET", lock_path(lock))[1])
        self.assertEqual(self.main.request("GET", lock_path(lock), who="dba")[0], 403)
        self.assertEqual(self.main.request("GET", "/v1/locks", headers={"sidelock-cluster": "eu"})[0], 421)

    def test_every_list_of_a_node_names_the_other_clusters(self):
        paths = self.main.request("GET", "/openapi.json")[1]["paths"]
        lists = [it for it in paths if re.fullmatch("/v1/[a-z-]+", it) and it not in ("/v1/backup", "/v1/fleet")]
        self.assertIn("/v1/waits", lists)
        for path in lists:
            _, body, headers = self.main.request("GET", path)
            self.assertEqual(headers["sidelock-missing-clusters"], "eu", path)
            if path not in ("/v1/cluster", "/v1/policies"):
                self.assertEqual(body["missing_clusters"], ["eu"], path)
        self.assertIn("main, and not eu", self.main.run("cluster", "status").stderr)

    def test_commands_follow_a_lock_with_rights_for_its_prefix_only(self):
        lock, other = "db/follow/{eu}", "db/follow/{us}"
        token, _ = self.take(lock), self.take(other)
        for node in (self.main, self.fleet.learner):
            for command in ("get", "why"):
                answer = json.loads(node.run("locks", command, lock, "--json", who="dba").stdout)
                self.assertEqual((answer["holders"][0]["token"], answer["consistency"]), (token, "linearizable"))
        self.main.run("locks", "verify", lock, str(token), who="dba")
        for limit, names in (("9", [lock, other]), ("1", [lock])):
            done = self.main.run("locks", "list", "--prefix", "db/follow/", "--limit", limit, "--json", who="dba")
            self.assertEqual([it["name"] for it in json.loads(done.stdout)["items"]], names)
            self.assertNotIn("missing_clusters", done.stdout)
        self.main.run("locks", "get", lock, "--url", f"http://{self.fleet.sidecar}", code=64)

    def test_diagnostics_cover_all_clusters(self) -> None:
        for tag in ("eu", "us"):
            for owner, lock, status in (("a", "x", 201), ("b", "y", 201), ("a", "y", 202), ("b", "x", 409)):
                body = {"lock": f"cycle/{{{tag}}}/{lock}", "owner": owner + tag, "queue": True, "ttl_ms": 600_000, "wait_ms": 300_000}
                claim = functools.partial(call, self.fleet.sidecar, "PUT", f"/v1/claims/{owner}{lock}{tag}", body)
                self.assertEqual(eventually(claim, lambda seen: seen[0] != 503)[0], status)
        for command in ("deadlocks", "sessions", "contention"):
            answer = json.loads(self.main.run(command, "--json").stdout)
            self.assertEqual({it["cluster"] for it in answer["items"]}, {"main", "eu"}, command)
            self.assertNotIn("missing_clusters", answer)
        self.assertEqual(answer["total"]["waits"], sum(it["waits"] for it in answer["items"]))
        self.assertEqual(re.findall(r"in cluster (\w+)", self.eu.run("deadlocks", "--limit", "1").stdout), ["main"])
        self.assertEqual(self.fleet.run("deadlocks", "--url", f"http://{self.fleet.sidecar}").stdout.count("1 deadlock at"), 2)
        self.assertEqual(self.main.run("deadlocks", who="dba").stdout, "no deadlocks\n")

    def test_the_history_of_a_moved_lock_is_complete(self):
        lock, tokens = "moved/{there-and-back}", []
        for cluster in ("main", "eu", "main"):
            self.main.run("fleet", "move", lock, "--to", cluster, "--max-closed", "1m")
            tokens.append(self.take(lock))
            self.free(lock)
        for server in (self.main.arguments(), ["--url", f"http://{self.fleet.sidecar}"]):
            for options, expected in (([], tokens), (["--cluster", "eu"], tokens[1:2])):
                records = json.loads(self.fleet.run("history", lock, "--json", *options, *server).stdout)["items"]
                self.assertEqual([it["locks"][0]["token"] for it in records if it["event"] == "granted"], expected)

    def test_close_waits_for_holders_in_all_clusters(self):
        self.take("db/close/{eu}")
        command = [BINARY, "locks", "close", "db/close/", "--reason", "repair", *self.main.arguments("dba")]
        closing = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
        self.addCleanup(closing.kill)
        eventually(lambda: self.prefixes("closures") == [["db/close/"]] * 2)
        self.main.run("fleet", "status")
        self.assertIsNone(closing.poll())
        self.free("db/close/{eu}")
        self.assertIn("nobody holds a lock in main, eu", closing.communicate(timeout=60)[0])
        self.eu.run("locks", "open", "db/close/", who="dba")
        self.assertEqual(self.prefixes("closures"), [[], []])
        self.main.run("locks", "open", "db/close/", code=1)

    def test_a_forwarded_change_has_the_rights_of_its_operator(self):
        def close(node, prefix, **options):
            return node.request("POST", "/v1/closures", {"prefix": prefix, "reason": "repair"}, who="dba", **options)

        self.assertEqual(close(self.main, "db/raw")[0], 201)
        self.assertEqual(rules(self.eu, "closures")["db/raw"]["operator"], "dba")
        status, problem, _ = close(self.main, "cache/")
        self.assertEqual((status, problem["code"], problem["missing_clusters"]), (503, "partial-change", ["eu"]))
        self.assertEqual(close(self.eu, "cache/", headers={"sidelock-operator": "ops"})[0], 403)
        for prefix in ("db%2Fraw", "cache%2F"):
            self.assertEqual([self.eu.request("DELETE", f"/v1/closures/{prefix}")[0] for _ in range(2)], [204, 404])
        self.assertEqual(self.prefixes("closures"), [[], []])

    def test_other_rules_are_shown_and_stop_a_move(self):
        policies = [{"prefix": "jobs/", "max_claims": 1}, {"prefix": "{a}/", "max_claims": 1},
                    {"prefix": "b/", "after": ["jobs/"], "order": "enforce"}]
        warnings = self.apply(policies, "--only-cluster", "main").stderr
        self.assertEqual(re.findall(r'warning: "(.*?)"', warnings), ["b/", "jobs/"])
        self.assertIn('the policy of "jobs/" is missing in eu', self.main.run("fleet", "status").stderr)
        self.assertIn("cluster eu is not covered", self.main.run("policies", "list").stderr)
        for move in (["move", "{rules}", "--to", "eu"], ["rebalance"], ["remove", "eu"]):
            self.assertIn("other rules", self.main.run("fleet", *move, code=1).stderr)
        self.main.run("fleet", "move", "{rules}", "--to", "eu", "--allow-other-rules", "--max-closed", "1m")
        self.assertIn("cluster eu:", self.apply(policies).stdout)
        self.assertEqual(json.loads(self.main.run("fleet", "status", "--json").stdout)["differences"], [])
        self.apply([])


class Outages(FleetTest):
    def test_a_partial_change_fails_and_finishes_when_it_is_repeated(self):
        self.take("listed/{us}")
        self.main.run("locks", "close", "old/", "--reason", "repair")
        changes = [
            lambda code: self.apply([{"prefix": "p/", "max_waiters": 1}], code=code),
            lambda code: self.main.run("locks", "close", "new/", "--reason", "repair", code=code),
            lambda code: self.main.run("locks", "open", "old/", code=code),
        ]
        with self.fleet.learner.down(), self.eu.down():
            for change in changes:
                self.assertIn("in force in main, but not confirmed by eu", change(UNAVAILABLE).stderr)
            for command in (["locks", "list"], ["history"], ["sessions"]):
                answer = json.loads(self.main.run(*command, "--json").stdout)
                self.assertEqual((len(answer["items"]), answer["missing_clusters"]), (1, ["eu"]))
            self.assertIn("does not answer", self.main.run("fleet", "status", code=UNAVAILABLE).stdout)
            self.assertIn("cluster eu serves", self.main.run("locks", "get", "{eu}", code=UNAVAILABLE).stderr)
            out = f"{self.fleet.directory}/partial"
            self.assertIn("no new backup of eu", self.main.run("backup", "--all-clusters", "--out", out, code=UNAVAILABLE).stderr)
            self.assertEqual(os.listdir(out), ["main.backup"])
        self.fleet.learner.signal(signal.SIGSTOP)
        self.wait_until_learner_is_missed()
        for change in changes:
            change(0)
        self.assertEqual((self.prefixes("policies"), self.prefixes("closures")), ([["p/"]] * 2, [["new/"]] * 2))


class Recovery(FleetTest):
    def has_succeeded(self, task):
        metrics = self.eu.request("GET", "/metrics")[1]
        return float(re.search(rf"^sidelock_{task}_last_success_seconds (\S+)", metrics, re.MULTILINE)[1]) > 0

    def test_a_member_is_drilled_backed_up_and_restored(self):
        self.take("kept/{eu}")
        self.main.run("locks", "close", "shut/", "--reason", "repair")
        drill = self.eu.run("drill")
        self.assertIn("kept/{eu}", drill.stdout)
        self.assertIn("eu, and not main", drill.stderr)
        self.assertEqual((self.has_succeeded("drill"), self.has_succeeded("backup")), (True, False))

        self.fleet.learner.kill()
        self.wait_until_learner_is_missed()
        out = f"{self.fleet.directory}/backups"
        self.main.run("backup", "--all-clusters", "--out", out, "--keep", "1")
        self.assertEqual((sorted(os.listdir(out)), self.has_succeeded("backup")), (["eu", "main"], True))
        self.apply([{"prefix": "later/", "max_waiters": 1}])
        self.eu.kill()
        [file] = os.listdir(f"{out}/eu")
        restored = self.fleet.start_cluster("restored", RULES, "--restore", f"{out}/eu/{file}", "--quarantine", "1h").nodes[1]
        self.assertEqual(restored.request("GET", lock_path("{eu}"))[0], 503)
        # This could be somebody's test of the backup.
        self.assertEqual(restored.request("DELETE", "/v1/closures/shut%2F")[0], 204)
        restored.run("policies", "apply", "-", stdin="policies: []")
        self.main.run("fleet", "add", f"eu={restored.http}")
        self.main.run("locks", "open", "", code=1)
        self.eu = restored
        self.assertEqual((self.prefixes("policies"), self.prefixes("closures")), ([["later/"]] * 2, [["shut/"], ["", "shut/"]]))


def unread_bytes(pipe):
    return int.from_bytes(fcntl.ioctl(pipe, termios.FIONREAD, bytes(4)), sys.byteorder)


class Interruptions(FleetTest):
    def test_a_signal_stops_a_rebalance_only_while_every_slot_is_served(self):
        # In the background of a script, SIGINT is ignored, and the command would inherit that.
        command = ["env", "--default-signal", BINARY, "fleet", "rebalance", *self.main.arguments()]
        # The command stops at a full pipe. With room for a few lines, slots are left for all rounds, however late the signal comes.
        pipe_bytes, filler = 4096, b"." * 3900
        for _ in range(5):
            reader, writer = os.pipe()
            fcntl.fcntl(writer, fcntl.F_SETPIPE_SZ, pipe_bytes)
            os.write(writer, filler)
            with open(reader, "rb") as output, subprocess.Popen(command, env=self.fleet.environment, stdout=writer, stderr=subprocess.PIPE, text=True) as moving:
                os.close(writer)
                try:
                    eventually(lambda: unread_bytes(output) > len(filler), pause=0.001)
                    moving.send_signal(signal.SIGINT)
                    self.assertIn(b"moved from", output.read1(pipe_bytes))
                    errors = moving.communicate(timeout=WAIT_SECONDS)[1]
                finally:
                    moving.kill()
            self.assertEqual(moving.returncode, 1, errors)
            self.assertIn("interrupted: repeat the command", errors)
            self.assertNotIn("finishing moves that were interrupted", errors)

    def test_a_slot_opens_although_its_operator_has_left_after_the_first_step(self):
        self.main.run("fleet", "move", "{foo}", "--to", "main")
        self.assertEqual(self.main.request("POST", "/v1/fleet/slots/918/give-away", {"to": "eu", "max_closed_ms": 20_000})[0], 200)
        token = self.take("{foo}")
        self.assertEqual(self.eu.request("GET", lock_path("{foo}"))[1]["holders"][0]["token"], token)


class Terminal(FleetTest):
    def test_moves_show_a_bar_and_name_the_busy_slots(self):
        self.main.run("fleet", "move", "{foo}", "--to", "eu", "--max-closed", "1m")
        self.take("{foo}")
        screen, terminal = pty.openpty()
        self.addCleanup(os.close, screen)
        command, shown = [BINARY, "fleet", "remove", "eu", *self.main.arguments()], b""
        with subprocess.Popen(command, stdout=terminal, stderr=terminal, env=self.fleet.environment) as moving:
            os.close(terminal)
            deadline = time.monotonic() + 3 * WAIT_SECONDS
            with contextlib.suppress(OSError):  # Linux reports the end of a terminal as an error
                while time.monotonic() < deadline:
                    if select.select([screen], [], [], 1)[0]:
                        shown += os.read(screen, 4096)
                moving.kill()
                self.fail(f"the command has not ended: {shown!r}")
        self.assertEqual(moving.returncode, 1)
        self.assertRegex(shown.decode(), r"(?s)0/2 slots.*\(app\) holds \{foo\}.*busy slots: [\d, ]*918")
        self.assertNotIn(b"moved from", shown)


if __name__ == "__main__":
    BINARY = os.path.abspath(sys.argv.pop(1))
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with contextlib.ExitStack() as PROCESSES:
        unittest.main()
