"""What the apps saw, and what follows from that about waits, holds and blockers.

An app cannot see when a server acts, only a time before and a time after. So each duration is a range, and a view must lie
within it. A busy machine widens the ranges, and no margin needs tuning. Times are seconds of the machine's monotonic clock.
"""

import dataclasses
import itertools
import math
from collections.abc import Iterable
from typing import Any, NamedTuple

from pykit.waiting import DECISION_GRACE

Json = dict[str, Any]
Period = tuple[float, float]

SLACK = 0.02  # on both sides of each duration, for rounding and for clocks that a server reads once for several events
AGE_RESOLUTION = 0.1  # a node measures a hold by the age of its revision, which is up to so much too small
LONG_WAIT = 1.0  # from this length on, a wait gets the span `lock.long_wait`


class Range(NamedTuple):
    least: float
    most: float

    def measured_by_node(self) -> Range:
        return Range(self.least - AGE_RESOLUTION, self.most)


def total(ranges: Iterable[Range]) -> Range:
    listed = list(ranges)
    return Range(sum(it.least for it in listed), sum(it.most for it in listed))


class Interval(NamedTuple):
    certain: Period
    possible: Period

    @property
    def length(self) -> Range:
        return self.overlap(self)

    def overlap(self, other: Interval) -> Range:
        least, most = (min(a[1], b[1]) - max(a[0], b[0]) for a, b in zip(self, other, strict=True))
        return Range(max(least - SLACK, 0), max(most + SLACK, 0))


@dataclasses.dataclass(eq=False)
class Claim:
    owner: str  # unique, so it identifies the claim in each view
    team: str
    pod: str
    service: str
    lock: str
    trace_id: str
    is_sampled: bool
    fields: Json
    outcome: str = ""  # granted, hang-up, or the code of the error
    end: str = ""  # released, lost, or expired if the app meant it to
    problem: Json = dataclasses.field(default_factory=dict)
    claim_id: str = ""
    token: int = 0
    is_local: bool = False  # granted under a delegation
    asked: float = math.inf
    queued: float = math.inf  # it was in the queue by then
    hanging_up: float = math.inf
    decided: float = math.inf
    lost: float = math.inf  # the deadline, if the report of the loss came later
    ending: float = math.inf
    ended: float = math.inf

    def __repr__(self) -> str:
        return f"{self.owner} ({self.service} on {self.pod}, {self.lock}, {self.outcome})"

    @property
    def is_durable(self) -> bool:
        return bool(self.fields.get("durable"))

    @property
    def has_waited(self) -> bool:
        return self.queued < math.inf

    @property
    def is_late_timeout(self) -> bool:
        """The sidecar may have given up on the cluster's reply, which has the holder and the blocker."""
        return self.outcome == "wait-timeout" and self.decided - self.asked >= self.fields["wait_ms"] / 1000 + DECISION_GRACE

    @property
    def has_held(self) -> bool:
        return self.outcome == "granted"

    @property
    def end_state(self) -> str:
        """As a sidecar names the end. The workload loses a durable claim only by letting it expire first."""
        return "expired" if self.is_durable and self.end == "lost" else self.end

    def conflicts_with(self, other: Claim) -> bool:
        return other is not self and not self.fields.get("mode") == other.fields.get("mode") == "shared"

    def lease_left(self, during: Period) -> Range:
        """Of a durable claim that was never renewed. The cluster adds less than 1 % for the drift of clocks."""
        ttl = self.fields["ttl_ms"] / 1000
        return Range(self.asked + ttl - during[1] - SLACK, self.decided + 1.01 * ttl - during[0] + SLACK)


class Record:
    """The claims of one team."""

    def __init__(self) -> None:
        self.claims: list[Claim] = []

    def locks(self) -> list[str]:
        return sorted({it.lock for it in self.claims})

    def on(self, lock: str) -> list[Claim]:
        return [it for it in self.claims if it.lock == lock]

    def holders(self, lock: str) -> list[Claim]:
        return [it for it in self.on(lock) if it.has_held]

    def wait(self, claim: Claim) -> Interval:
        return Interval((claim.queued, self.decision(claim)[0]), (claim.asked, claim.decided))

    def wait_at_leader(self, claim: Claim) -> Interval:
        """A claim leaves the queue before its timeout, by twice the cluster's reply time. Rule H1 bounds that lead."""
        (queued, end), possible = self.wait(claim)
        lead = min(claim.fields["wait_ms"] / 1000 / 4, 1) if claim.outcome == "wait-timeout" else 0
        return Interval((queued, end - lead), possible)

    def hold(self, claim: Claim) -> Interval:
        # The cluster learns of the end of a delegated hold after the app, but before the next grant.
        waiters = [it for it in self.holders(claim.lock) if claim.conflicts_with(it) and it.asked < claim.ended and claim.ending < it.decided]
        handed_over = min((it.decided for it in waiters if claim.is_local), default=0)
        return Interval((claim.decided, min(claim.ending, claim.lost)), (self.decision(claim)[0], max(claim.ended, handed_over)))

    def decision(self, claim: Claim) -> Period:
        """When the servers can have granted or refused the claim."""
        if not claim.has_held:
            return min(claim.asked + claim.fields.get("wait_ms", 0) / 1000, claim.hanging_up), claim.decided
        earlier = [it for it in self.holders(claim.lock) if claim.conflicts_with(it) and it.decided < claim.decided]
        return max([claim.asked, *(min(it.ending, it.lost) for it in earlier)]), claim.decided

    def holders_during(self, lock: str, period: Period) -> list[Claim]:
        return [it for it in self.holders(lock) if self.hold(it).overlap(Interval(period, period)).most > 0]

    def blockers(self, waiter: Claim, at_leader: bool = False) -> dict[Claim, Range]:
        """The longest hold of the service that held the lock for most of the wait, with its part of the wait.
        There are several if the apps' clocks cannot tell them apart."""
        wait = self.wait_at_leader(waiter) if at_leader else self.wait(waiter)
        services: dict[str, dict[Claim, Range]] = {}
        for holder in self.holders_during(waiter.lock, wait.possible):
            if holder is not waiter:
                part = self.hold(holder).overlap(wait)
                # The leader may learn of a delegated hold after the wait has begun, and then has only the age of that revision.
                is_remote = holder.is_local and holder.pod != waiter.pod
                services.setdefault(holder.service, {})[holder] = part.measured_by_node() if is_remote else part
        greatest = max(total(holds.values()).least for holds in services.values())
        return {
            holder: part for holds in services.values() if total(holds.values()).most >= greatest
            for holder, part in holds.items() if part.most >= max(it.least for it in holds.values())
        }

    def caused_by(self, service: str, lock: str) -> Range:
        """The time that claims waited while the service held the lock. Holders of a shared lock split it equally."""
        waits = [self.wait(it) for it in self.on(lock) if it.has_waited]
        own = [self.hold(it) for it in self.holders(lock) if it.service == service]
        others = [self.hold(it) for it in self.holders(lock) if it.service != service]
        times = sorted({time for interval in (*waits, *own, *others) for period in interval for time in period})
        least = most = 0.0
        for start, end in itertools.pairwise(times):
            waiting, holding, sharing = (_count_at(start, intervals) for intervals in (waits, own, others))
            least += (end - start) * waiting.least * holding.least / max(holding.least + sharing.most, 1)
            most += (end - start) * waiting.most * holding.most / max(holding.most + sharing.least, 1)
        return Range(least - SLACK * len(waits), most + SLACK * len(waits))


def _count_at(time: float, intervals: list[Interval]) -> Range:
    return Range(sum(it.certain[0] <= time < it.certain[1] for it in intervals), sum(it.possible[0] <= time < it.possible[1] for it in intervals))
