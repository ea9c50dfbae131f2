"""Promises to an app: ids, queues, timeouts and limits."""

import itertools
import time
import uuid

from cell import becomes, promise
from deployment import CLAIMS_MAX, TTL_MS, WAITERS_MAX, eventually
from differences import (
    ANY_SIDECAR,
    NEVER_WAITS,
    NO_IDS,
    NO_OWN_HOLD_LIMIT,
    NO_REASONS,
    NOT_UNDER_QUOTA,
    NOTHING_TO_WAIT_FOR,
    RELEASE_WAITS,
)
from kinds import DelegatedClaim, DurableClaim, HttpClaim, RedisLock, equal
from pykit import lock_path
from pykit.waiting import DECISION_GRACE

ARRIVAL_GAP = 0.06  # seconds; the order is promised for claims that arrive more than 50 ms apart
SHORT_TTL_MS = 1_500
HOLD_MS = 3_000
LAST_RENEWALS = 20
LOCKS_MAX = 64
RING_OWNERS = 40  # with LOCKS_MAX holds and waits each, more than the 4,096 that a command checks


def waiting_promise(name):
    """A promise about claims that wait. For a kind that cannot wait, the cell asserts that instead."""
    return lambda check: promise(name)(lambda cell: never_waits(cell) if cell.differs(NEVER_WAITS) else check(cell))


def never_waits(cell):
    holder, waiter = cell.take(), cell.queue(cell.b)
    equal(cell.claim().request(), "lock-held")
    equal(cell.owners("queue"), [waiter.owner])
    equal(holder.release(), "released")
    equal(cell.claim().request(), "lock-held")
    becomes(waiter.state, ("granted", None))


def assert_lost(cell, claim, state, reason, cause):
    becomes(claim.renew, "claim-lost")
    if cell.differs(NO_REASONS):
        equal(claim.answer, "$-1")
    else:
        equal((claim.answer["state"], claim.answer.get("reason")), (state, reason))
    if cause:
        equal(cell.record(claim, "ended")["cause"], cause)


@promise("one holder")
def one_holder(cell):
    holder = cell.take()
    token = holder.token()
    for sidecar in (cell.a, cell.b):
        equal(cell.claim(sidecar).request(), "lock-held")
        refused = HttpClaim(sidecar, cell.lock)
        equal(refused.request(), "lock-held")
        assert f"held by {holder.owner}" in refused.answer["detail"], refused.answer
    equal((holder.renew(), holder.token(), holder.release()), ("granted", token, "released"))
    assert cell.take(cell.b).token() > token


@promise("async release")
def async_release(cell):
    """Whatever follows at the same sidecar finds the lock free."""
    expected = "released" if cell.differs(RELEASE_WAITS) or cell.differs(NOTHING_TO_WAIT_FOR) else "accepted"
    for successor in (HttpClaim, DurableClaim, RedisLock, None):
        lock = f"{cell.lock}-{successor.__name__}" if successor else cell.lock
        holder = cell.take(lock=lock)
        equal(holder.release() if cell.kind == "Redis" else holder.release({"prefer": "respond-async"}), expected)
        if successor:
            equal(successor(cell.a, lock).take().release(), "released")
    equal(cell.owners("holders"), [])


@promise("ids")
def ids(cell):
    holder = cell.take()
    if cell.differs(NO_IDS):
        cell.take(lock=cell.other_lock, claim_id=holder.id)
        equal((holder.release(), holder.request()), ("released", "granted"))
        return
    refused = cell.claim()
    equal((refused.request(), refused.release(), refused.request()), ("lock-held", "released", "claim-lost"))
    same_id = [kind(cell.a, cell.other_lock, holder.id) for kind in (HttpClaim, DurableClaim)]
    equal([claim.request() for claim in same_id], ["claim-conflict"] * 2)
    equal(holder.release(), "released")
    equal([claim.request() for claim in (holder, *same_id)], ["claim-lost"] * 3)
    overtaken = cell.claim()
    equal((overtaken.release(), overtaken.request()), ("not-found", "claim-lost"))
    equal(cell.owners("holders"), [])


@promise("repeats")
def repeats(cell):
    holder = cell.take()
    token = holder.token()
    if cell.differs(NO_IDS):
        equal((holder.request(), holder.token()), ("lock-held", token))
        equal((holder.release(), holder.release()), ("released", "claim-lost"))
        return
    equal((holder.request(), holder.answer["token"], holder.answer["replayed"]), ("granted", token, True))
    refused = cell.claim()
    equal(refused.request(), "lock-held")
    waiter = cell.queue()
    equal((waiter.request(), cell.owners("queue")), ("queued", [waiter.owner]))
    cell.pass_on(holder, waiter)
    equal((holder.release(), cell.owners("holders")), ("released", [waiter.owner]))
    equal((waiter.release(), refused.request()), ("released", "granted"))


@promise("other sidecars")
def other_sidecars(cell):
    holder = cell.take()
    elsewhere = cell.claim(cell.b, claim_id=holder.id)
    seen = elsewhere.renew(), elsewhere.release(), holder.renew()
    if cell.differs(ANY_SIDECAR):
        equal(seen, ("granted", "released", "claim-lost"))
    else:
        equal(seen, ("not-found", "not-found", "granted"))


@waiting_promise("queue order")
def queue_order(cell):
    holder, waiters = cell.take(), []
    for sidecar in (cell.a, cell.a, cell.b, cell.a, cell.b):
        waiters.append(cell.queue(sidecar))
        time.sleep(ARRIVAL_GAP)
        # A busy machine may need longer than the gap to deliver a recall.
        becomes(lambda: len(cell.owners("queue")), len(waiters))
    expected = [cell.queue(cell.b, priority=5), *waiters]
    equal(cell.owners("queue", cell.b), [waiter.owner for waiter in expected])
    for earlier, later in itertools.pairwise([holder, *expected]):
        cell.pass_on(earlier, later)


def timeout_error(cell):
    """Lets a wait time out. The error may lack the holder only if the cluster has not replied within the grace period."""
    waiter = cell.waiter(wait_ms=300)
    equal(waiter.request(), "wait-timeout")
    is_late = waiter.answer["waited_ms"] >= waiter.body["wait_ms"] + DECISION_GRACE * 1000
    assert "holder" in waiter.answer or is_late, waiter.answer
    return waiter.answer


@waiting_promise("wait timeout")
def wait_timeout(cell):
    holder, queued = cell.take(), cell.queue(wait_ms=SHORT_TTL_MS)
    error = eventually(lambda: timeout_error(cell), lambda it: "holder" in it)
    equal(error["holder"]["owner"], holder.owner)
    equal("team-contract" in str(error), cell.deployment.has_policy)
    equal(eventually(queued.state, lambda seen: seen[0] != "queued"), ("cancelled", "wait-timeout"))
    becomes(lambda: cell.owners("queue"), [])


@promise("lease timeout")
def lease_timeout(cell):
    began = time.monotonic()
    holder = cell.take(ttl_ms=SHORT_TTL_MS)
    equal(cell.waiter(cell.b).request(), "granted")
    assert time.monotonic() - began >= SHORT_TTL_MS / 1000, "the lease ended early"
    assert_lost(cell, holder, "expired", "ttl-expired", "lease-expired")
    equal(holder.release(), "claim-lost")


@waiting_promise("renewed waiter")
def renewed_waiter(cell):
    """The grant has the lease and the value of the waiter's last renewal."""
    holder, waiter = cell.take(), cell.queue(cell.b, ttl_ms=TTL_MS // 2, value="old")
    equal(waiter.renew(ttl_ms=TTL_MS, value="new"), "queued")
    cell.pass_on(holder, waiter)
    path = f"{lock_path(cell.lock)}?consistency=linearizable"
    becomes(lambda: [it.get("value") for it in cell.a.read(path)["holders"]], ["new"])
    equal(waiter.renew(), "granted")
    assert waiter.answer["expires_in_ms"] > TTL_MS // 2, waiter.answer


@promise("shorter lease")
def shorter_lease(cell):
    """Once a renewal has asked for a shorter lease, renewals without `ttl_ms` get no more than that or the earlier promise."""
    holder = cell.take(ttl_ms=2 * HOLD_MS)
    if cell.kind == "Redis":
        holder.body["ttl_ms"] = HOLD_MS
        equal(holder.renew(), "granted")
        assert int(holder.command("PTTL", cell.lock).removeprefix(":")) <= HOLD_MS
        return
    equal(holder.renew(ttl_ms=HOLD_MS), "granted")
    eventually(lambda: equal(holder.renew(), "granted") or holder.answer["expires_in_ms"] <= HOLD_MS)


@promise("longest hold")
def longest_hold(cell):
    """A holder that renews gives way. The time counts from the grant, also after a wait."""
    if cell.differs(NO_OWN_HOLD_LIMIT):
        refused = cell.claim().command("SET", cell.lock, "value", "NX", "PX", TTL_MS, "MAX_HOLD_MS", HOLD_MS)
        assert refused.startswith("-ERR"), refused
        return
    began = time.monotonic()
    holder = cell.take(max_hold_ms=HOLD_MS)
    assert holder.answer["safe_for_ms"] <= HOLD_MS, holder.answer
    waiter = cell.waiter(cell.b, queue=True, max_hold_ms=HOLD_MS)
    assert waiter.request() in ("queued", "granted"), waiter.answer
    for turn, claim in enumerate((holder, waiter), start=1):
        assert_lost(cell, claim, "revoked", "max-hold", "max-hold")
        assert time.monotonic() - began >= turn * HOLD_MS / 1000 * 0.9, "the hold ended early"
    equal(cell.waiter().request(), "granted")


def take_last_lease(cell):
    """Returns a holder whose lease reaches the end of its maximum hold time, or None if the kind has no such lease."""
    if cell.differs(NO_OWN_HOLD_LIMIT):
        return None
    holder = cell.take(max_hold_ms=TTL_MS)
    equal(holder.renew(), "granted")
    return holder


@promise("last lease")
def last_lease(cell):
    """Until its time is over, the holder is like any other. Renewals do not move that time."""
    holder = take_last_lease(cell)
    if holder is None:
        equal(cell.take().renew(), "granted")
        return
    granted_before = time.monotonic()
    for step in range(LAST_RENEWALS):
        held_ms = (time.monotonic() - granted_before) * 1000
        equal(holder.renew(value=f"step {step}"), "granted")
        assert holder.answer["safe_for_ms"] <= TTL_MS - held_ms, holder.answer
    [seen] = cell.b.read(f"{lock_path(cell.lock)}?consistency=linearizable")["holders"]
    equal((seen["value"], holder.state()), (f"step {LAST_RENEWALS - 1}", ("granted", None)))
    equal(holder.release(), "released")


@waiting_promise("abandoned waiters")
def abandoned_waiters(cell):
    holder, disconnected = cell.take(), cell.waiter()
    connection = disconnected.send()
    becomes(lambda: cell.owners("queue"), [disconnected.owner])
    connection.close()
    deleted, unattended = cell.queue(), cell.queue(ttl_ms=500)
    equal(deleted.release(), "released")
    becomes(lambda: cell.owners("queue"), [])
    equal([claim.state() for claim in (disconnected, deleted, unattended)],
          [("cancelled", reason) for reason in ("caller-gone", "deleted", "unattended")])
    equal((holder.release(), cell.owners("holders")), ("released", []))


@promise("quota")
def quota(cell):
    claims = [cell.claim(lock=f"quota/{{eu}}/{number}") for number in range(CLAIMS_MAX + 1)]
    if cell.differs(NOT_UNDER_QUOTA):
        equal(any(claims[0].use_once() for _ in range(4)), not cell.deployment.has_policy)
    beyond = "quota-exceeded" if cell.deployment.has_policy else "granted"
    equal([claim.request() for claim in claims], ["granted"] * CLAIMS_MAX + [beyond])
    equal(cell.claim(cell.b, "quota/{eu}/other-identity").request(), "granted")
    equal((claims[0].release(), cell.claim(lock=claims[0].lock).request()), ("released", "granted"))


@waiting_promise("queue limit")
def queue_limit(cell):
    cell.take()
    waiters = [cell.queue() for _ in range(WAITERS_MAX)]
    equal(cell.waiter(queue=True).request(), "quota-exceeded" if cell.deployment.has_policy else "queued")
    equal(cell.claim().request(), "lock-held")
    equal({waiter.release() for waiter in waiters}, {"released"})


@promise("lease limit")
def lease_limit(cell):
    equal(cell.take().release(), "released")
    equal(cell.claim(ttl_ms=TTL_MS + 1).request(), "invalid-request" if cell.deployment.has_policy else "granted")


@waiting_promise("deadlock")
def deadlock(cell):
    one, two = cell.take(), cell.take(cell.b, cell.other_lock)
    older, younger = cell.queue(cell.a, two.lock, owner=one.owner), cell.waiter(cell.b, one.lock, owner=two.owner)
    equal(younger.request(), "deadlock")
    equal({edge["lock"] for edge in younger.answer["cycle"]}, {one.lock, two.lock})
    assert two.owner in str(cell.a.read("/v1/deadlocks")["items"]), "the deadlock is not listed"
    cell.pass_on(two, older)


@promise("nested block")
def nested_block(cell):
    """A durable claim or a Redis lock outlives its block, so the outer claim is a session claim for these kinds."""
    waits = [(cell.lock, {"wait_ms": 300}, "wait-timeout")]
    if not cell.deployment.has_policy:  # the policy limits every wait
        waits.append((cell.other_lock, {"wait_ms": None, "wait_forever": True}, "deadlock"))
    for lock, wait, code in waits:
        block = {"owner": None, "implicit_owner": f"stack.{uuid.uuid4().hex}"}
        outer = (DelegatedClaim if cell.kind == "delegated" else HttpClaim)(cell.a, lock, **block).take()
        inner = cell.waiter(lock=lock, **block, **wait)
        equal(inner.request(), code)
        assert "`reentrant`" in inner.answer["detail"], inner.answer
        listed = [it for it in cell.a.read("/v1/deadlocks")["items"] if it["edges"][0]["lock"] == lock]
        equal([it["edges"][0]["blocker"]["claim_id"] for it in listed], [outer.id])
        equal(inner.id in str(listed), cell.kind != "durable")
        equal(outer.release(), "released")


@waiting_promise("large deadlock")
def large_deadlock(cell):
    """Too large for the check within a command, so the leader's background search ends it."""

    def for_many_locks(owner, number):
        claim = cell.waiter(owner=owner, queue=True)
        del claim.body["lock"]
        claim.body["locks"] = [{"name": f"{cell.prefix}{number}/{at}"} for at in range(LOCKS_MAX)]
        return claim

    first = cell.take()
    owners = [first.owner, *(f"{first.owner}-{number}" for number in range(RING_OWNERS))]
    holders = [for_many_locks(owner, number) for number, owner in enumerate(owners[1:])]
    waiters = [for_many_locks(owner, number) for number, owner in enumerate(owners[:-1])]
    equal({claim.request() for claim in holders}, {"granted"})
    equal({claim.request() for claim in waiters}, {"queued"})
    youngest = cell.waiter(owner=owners[-1], queue=True)
    outcome = youngest.request()
    assert outcome in ("queued", "deadlock"), outcome
    becomes(youngest.state, ("cancelled", "deadlock"))
    equal({claim.state() for claim in waiters}, {("queued", None)})
    cell.pass_on(holders.pop(), waiters[-1])
    equal({claim.release() for claim in [*waiters, *holders, first]}, {"released"})


@promise("verify")
def verify(cell):
    holder = cell.take()
    body = {"token": holder.token()}

    def verdicts():
        answers = [it.call("POST", f"{lock_path(cell.lock)}/verify", body)[1] for it in (cell.a, cell.b)]
        return {(answer["current"], answer["held"]) for answer in answers}

    equal(verdicts(), {(True, True)})
    equal((holder.release(), verdicts()), ("released", {(True, False)}))
    cell.take(cell.b)
    equal(verdicts(), {(False, False)})
