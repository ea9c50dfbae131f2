"""The steps from which workload.py builds the story of one lock. Each step waits for its effect."""

import functools
import json
import math
import random
import time

import pykit
from apps import App
from deployment import Explanation, Look, Team
from record import LONG_WAIT, Claim, Json

PATIENT_MS = 300_000  # longer than any scene

wait_for = functools.partial(pykit.wait_for, pause=0.003, pause_max=0.03)


class Scene:
    def __init__(self, team: Team, name: str, seed: int) -> None:
        self.team, self.name, self.lock = team, name, f"{name}/1"
        self.random = random.Random(f"{seed} {team.name} {name}")
        self._apps: dict[Claim, App] = {}
        self._queue: list[Claim] = []  # without those that will give up

    def any_fast(self) -> App:
        return self.random.choice(self.team.fast)

    def _ask(self, app: App, **fields: object) -> Claim:
        owner, trace_id = f"{self.team.name}-{self.name}-{len(self._apps):03}", self.random.randbytes(16).hex()
        claim = Claim(owner, self.team.name, app.sidecar.name, app.service, self.lock, trace_id, self.random.random() < 0.75, fields)
        self._apps[claim] = app
        self.team.record.claims.append(claim)
        app.order("claim", claim)
        return claim

    def expect(self, outcome: str, claim: Claim) -> Claim:
        assert wait_for(f"the outcome of {claim}", lambda: claim.outcome) == outcome, f"{claim}: {claim.problem}"
        if claim.has_held and not claim.is_durable:
            claim.is_local = self._apps[claim].sidecar.read(f"/v1/claims/{claim.claim_id}").get("local", False)
        return claim

    def take(self, app: App, **fields: object) -> Claim:
        """The lock must be free."""
        return self.expect("granted", self._ask(app, **fields))

    def take_delegated(self, app: App) -> Claim:
        """Uses the lock until its sidecar grants it by itself."""
        for _ in range(20):
            if (claim := self.take(app)).is_local:
                return claim
            self.release(claim)
        raise pykit.Failed(f"{self.lock} is not delegated")

    def try_in_vain(self, app: App, **fields: object) -> None:
        self.expect("lock-held", self._ask(app, **fields))

    def enqueue(self, app: App, wait_ms: int = PATIENT_MS, **fields: object) -> Claim:
        claim = self._ask(app, wait_ms=wait_ms, **fields)
        self._await_waiters(app)
        claim.queued = time.monotonic()
        if wait_ms == PATIENT_MS:
            self._queue.append(claim)
        return claim

    def _await_waiters(self, app: App) -> None:
        """A read of the lock would recall its delegation, and /v1/claims lists a claim as queued before the cluster has it."""
        def is_complete() -> bool:
            waiting = sum(it.pod == app.sidecar.name and not it.outcome for it in self._apps)
            items = app.sidecar.read("/v1/contention")["items"]
            return bool(waiting == sum(it["waiters"] for it in items if it["lock"] == self.lock))

        wait_for(f"the waiters for {self.lock} at {app.sidecar.name}", is_complete)

    def hang_up(self, claim: Claim) -> None:
        self._queue.remove(claim)
        claim.hanging_up = time.monotonic()
        self._apps[claim].order("hang-up", claim)
        self.expect("hang-up", claim)
        self._await_waiters(self._apps[claim])
        claim.decided = time.monotonic()  # a package may withdraw the claim in the background

    def work_briefly(self) -> None:
        time.sleep(self.random.uniform(0.005, 0.04))

    def work_long(self, holder: Claim) -> None:
        """Outlasts what the waiters have waited for others, however slow the machine was."""
        waited = holder.decided - min((it.asked for it in self._queue), default=math.inf)
        time.sleep(max(LONG_WAIT, waited) + self.random.uniform(0.2, 0.6))

    def release(self, claim: Claim, end: str = "released") -> None:
        self._apps[claim].order("release", claim)
        assert wait_for(f"the end of {claim}", lambda: claim.end) == end, f"{claim} was {claim.end}"
        if end == "lost":  # a package may release it in the background
            self._await_end_at_sidecar(claim)

    def await_loss(self, claim: Claim) -> None:
        wait_for(f"the loss of {claim}", lambda: claim.lost < math.inf)

    def _await_end_at_sidecar(self, claim: Claim) -> None:
        sidecar = self._apps[claim].sidecar
        pykit.wait_for(f"the end of {claim} at its sidecar", lambda: sidecar.read("/v1/claims")["items"],
                       lambda items: not any(it["claim_id"][:8] == claim.claim_id[:8] for it in items))
        claim.ended = time.monotonic()

    def await_expiry(self, claim: Claim) -> None:
        """A lease ends at the app, then at the sidecar, and last at the cluster."""
        self.await_loss(claim)
        self._await_end_at_sidecar(claim)
        path = f"{pykit.lock_path(self.lock)}?consistency=linearizable"
        wait_for(f"the expiry of {claim}", lambda: not self._apps[claim].sidecar.read(path)["holders"])

    def next_holder(self) -> Claim:
        claim = wait_for(f"the next holder of {self.lock}", lambda: next((it for it in self._queue if it.outcome), None))
        self._queue.remove(claim)
        return self.expect("granted", claim)

    def hand_over(self, holder: Claim) -> Claim:
        self.work_briefly()
        self.release(holder)
        return self.next_holder()

    def drain(self, holder: Claim) -> None:
        while self._queue:
            holder = self.hand_over(holder)
        self.release(holder)

    def contention_at_cluster(self) -> Json:
        items = self.team.pods[-1].read("/v1/contention?scope=cluster&limit=100")["items"]
        return next((it for it in items if it["lock"] == self.lock), {})

    def look(self, holder: Claim) -> None:
        """Uses only the views that take no delegation back."""
        waiters = len(self._queue)

        def is_stuck(item: Json) -> bool:
            queue = item.get("local_queue", {})
            return queue.get("waiters") == waiters and queue["held_ms"] >= 2000 * LONG_WAIT

        contention = pykit.wait_for(f"the waiters for {self.lock} at the cluster", self.contention_at_cluster, is_stuck)
        ranking = json.loads(pykit.run(*self.team.ranking_command, self.team.pods[-1].url, self.lock).stdout)[self.lock]
        self.team.looks.append(Look(self.lock, holder.service, waiters, contention, self.team.run("contention", "--limit=100"), ranking))

    def ask_why(self) -> None:
        began, command = time.monotonic(), ("locks", "why", self.lock)
        json, text = self.team.run_json(*command), self.team.run(*command)
        self.team.explanations.append(Explanation(self.lock, (began, time.monotonic()), json, text))
