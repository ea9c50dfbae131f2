"""The steps about waits during outages, and their cluster."""

import secrets
import signal
from typing import Any

from driver import STEP_MAX, Driver
from pykit import Cluster, lock_path, wait_for  # type: ignore[import-not-found]  # `run` puts it on the path
from relay import Relay

Json = dict[str, Any]

# A lease outlasts the test, so a call that waits behind a claim of its own never gets the lock.
WAIT = {"do": "begin", "wait_ms": 300_000, "ttl_ms": 300_000}
KINDS: dict[str, Json] = {
    "exclusive": WAIT,
    "shared": WAIT | {"fields": {"mode": "shared"}},
    "semaphore": WAIT | {"fields": {"mode": "semaphore", "limit": 1}},
    "durable": WAIT | {"fields": {"durable": True}},
    "election": {"do": "campaign", "value": "me"},
}


class Outages:
    """`cluster` has one node, and has not started. Unless a step names its `kinds`, it is about one call of each kind."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster, self._node = cluster, cluster.nodes[1]
        self._witness = cluster.add_sidecar("witness")
        self._sidecars: dict[str, Any] = {}
        self._relays: dict[Driver, Relay] = {}
        self._occupants: dict[str, str] = {}  # the path of the claim, by lock
        self._waiters: dict[str, str] = {}  # the claim id, by lock

    def start(self) -> dict[str, str]:
        """Returns the addresses of the drivers' sidecars, which do not run yet."""
        self._cluster.start()
        self._node.wait_for_table_version()
        for name in ("stateful", "stateless"):
            self._sidecars[name] = self._cluster.add_sidecar(name, "--drain-timeout", "1h", keeps_state=name == "stateful")
        return {name: sidecar.url for name, sidecar in self._sidecars.items()}

    def change(self, step: Json) -> None:
        """Applies the `actions` to the sidecar `at`, or else to the node."""
        server = self._sidecars.get(step.get("at", ""), self._node)
        actions = {
            "start": server.start,
            "kill": server.kill,
            "sigterm": lambda: server.signal(signal.SIGTERM),
            "exit": lambda: server.process.wait(STEP_MAX),
            "close": lambda: server.run("locks", "close", "outage/", "--reason", "conformance"),
            "open": lambda: server.run("locks", "open", "outage/"),
        }
        for action in step["actions"]:
            actions[action]()

    def play(self, driver: Driver, step: Json) -> Json:
        """Applies the `actions` to each call."""
        if "relay" in step:
            relay = self._relays[driver] = Relay(self._sidecars[step["at"]].http)
            relay.drops_grants = step["relay"] == "drops-grants"
            step = step | {"url": relay.url}
        actions = {
            "occupy": self._occupy, "vacate": self._vacate, "begin": self._begin, "queued": self._queued, "refused": self._refused,
            "dropped": self._dropped, "kept-claim": self._kept_claim, "join": self._join, "release": self._release, "free": self._free,
            "cancel": self._cancel, "pass-grants": self._pass_grants,
        }
        for action in step["actions"]:
            for kind in step.get("kinds", KINDS):
                name = f"outage/{step['lock']}/{kind}"
                actions[action](driver, step | KINDS[kind] | {"as": name, "lock": name})
        return {"ok": True}

    def _read(self, call: Json) -> Json:
        return dict(self._witness.get(lock_path(call["lock"]) + "?consistency=linearizable"))

    def _occupy(self, _driver: Driver, call: Json) -> None:
        path = self._occupants[call["lock"]] = f"/v1/claims/{secrets.token_hex(16)}"
        status, body = self._witness.call("PUT", path, {"lock": call["lock"], "durable": True, "ttl_ms": 300_000})
        assert status == 201, body

    def _vacate(self, _driver: Driver, call: Json) -> None:
        wait_for("the release", lambda: self._witness.call("DELETE", self._occupants[call["lock"]])[0] < 300)

    def _begin(self, driver: Driver, call: Json) -> None:
        _succeed(driver, call, call["do"])

    def _queued(self, _driver: Driver, call: Json) -> None:
        [waiter] = wait_for(f"a waiter for {call['lock']}", lambda: self._read(call).get("queue"))
        self._waiters[call["lock"]] = waiter["claim_id"]

    def _refused(self, driver: Driver, call: Json) -> None:
        """The second refusal shows that the call has gone on after the first."""
        refusals = self._relays[driver].refusals[call["lock"]]
        wait_for(f"two refusals of {call['lock']}", lambda: sum(code in call["codes"] for code in refusals) >= 2)

    def _dropped(self, driver: Driver, call: Json) -> None:
        wait_for(f"a lost grant of {call['lock']}", lambda: call["lock"] in self._relays[driver].dropped_grants)

    def _pass_grants(self, driver: Driver, _call: Json) -> None:
        self._relays[driver].drops_grants = False

    def _join(self, driver: Driver, call: Json) -> None:
        _succeed(driver, call, "join")
        _succeed(driver, call, "check")

    def _kept_claim(self, _driver: Driver, call: Json) -> None:
        [holder] = self._read(call)["holders"]
        assert holder["claim_id"] == self._waiters[call["lock"]], f"{call['lock']} has got a new claim"

    def _release(self, driver: Driver, call: Json) -> None:
        _succeed(driver, call, "release")

    def _cancel(self, driver: Driver, call: Json) -> None:
        if call["do"] != "campaign":
            return _succeed(driver, call, "cancel")
        _succeed(driver, call, "resign")
        answer = driver.ask(call | {"do": "join"})
        assert answer.get("code") == "campaign-withdrawn", answer

    def _free(self, _driver: Driver, call: Json) -> None:
        wait_for(f"no claim on {call['lock']}", lambda: self._read(call).get("state") == "free")


def _succeed(driver: Driver, call: Json, what: str) -> None:
    answer = driver.ask(call | {"do": what})
    assert answer.get("ok"), f"{what} of {call['lock']}: {answer}"
