"""Promises about what operators and outages do to claims."""

import urllib.parse

from cell import becomes, promise
from claims import assert_lost, take_last_lease
from deployment import eventually
from differences import (
    CLOSED_IS_TAKEN,
    KEEPS_LEASE,
    LOCAL_RELEASE,
    NEEDS_QUORUM,
    NO_REASONS,
    NOT_SAVED,
    OUTLIVES_DRAIN,
    OUTLIVES_SIDECAR,
)
from kinds import equal
from pykit import expect, lock_path

UNAVAILABLE = ("no-quorum", "core-unreachable")


def break_lock(cell, force):
    status, answer = cell.b.call("POST", f"{lock_path(cell.lock)}/break", {"reason": "stuck", "force": force})
    assert status in (200, 202), answer


def close(cell, node):
    """Closes the locks of the cell. Returns the function that opens them."""
    expect(201, node.call("POST", "/v1/closures", {"prefix": cell.prefix_at_node, "reason": "repair", "grace_ms": 60_000}))
    return lambda: expect(204, node.call("DELETE", f"/v1/closures/{urllib.parse.quote(cell.prefix_at_node, safe='')}"))


@promise("break")
def gentle_break(cell):
    holder, waiter = cell.take(), cell.queue()
    break_lock(cell, force=False)
    assert_lost(cell, holder, "revoked", "broken", cause=None)
    if cell.differs(KEEPS_LEASE):
        equal(cell.owners("holders"), [holder.owner])
        break_lock(cell, force=True)
    becomes(waiter.state, ("granted", None))
    equal(cell.record(holder, "ended")["cause"], "broken")


@promise("break in last lease")
def break_in_last_lease(cell):
    holder = take_last_lease(cell) or cell.take()
    break_lock(cell, force=False)
    assert_lost(cell, holder, "revoked", "broken", cause=None)


@promise("forced break")
def forced_break(cell):
    holder, waiter = cell.take(), cell.queue()
    break_lock(cell, force=True)
    becomes(waiter.state, ("granted", None))
    assert_lost(cell, holder, "revoked", "broken", cause=None)
    history = cell.b.read(f"{lock_path(cell.lock)}/history")["items"]
    assert any(it.get("cause") == "broken" and "stuck" in it["note"] for it in history), history


@promise("closure")
def closure(cell):
    holder, waiter = cell.take(), cell.waiter()
    connection = waiter.send()
    becomes(lambda: cell.owners("queue"), [waiter.owner])
    reopen = close(cell, cell.deployment.first_node)
    equal(waiter.finish(connection), "closed")
    equal((holder.renew(), holder.release()), ("granted", "released"))
    refused = cell.claim()
    if cell.differs(CLOSED_IS_TAKEN):
        equal(refused.request(), "lock-held")
    else:
        equal(refused.request(), "closed")
        assert "repair" in str(refused.answer), refused.answer
    reopen()
    equal(cell.claim().request(), "granted")


@promise("closure notice")
def closure_notice(cell):
    holder = cell.take()
    reopen = close(cell, cell.deployment.serving_node)
    if cell.differs(NO_REASONS):
        equal((holder.renew(), holder.answer), ("granted", "+OK"))
        reopen()
        return
    becomes(holder.state, ("granted", "repair"))
    assert 0 < holder.view()["deadline_ms"] <= 60_000
    reopen()
    becomes(holder.state, ("granted", None))
    equal((holder.renew(), holder.answer.get("deadline_ms")), ("granted", None))


@promise("policy change")
def policy_change(cell):
    holder = cell.take()
    path = f"/v1/policies/{urllib.parse.quote(cell.prefix_at_node, safe='')}"
    expect(204, cell.deployment.first_node.call("PUT", path, {"ttl_ms": {"max": 60_000}}))
    becomes(lambda: cell.a.call("GET", path)[0], 200)
    equal((cell.owners("holders"), holder.release()), ([holder.owner], "released"))
    equal((cell.claim().request(), cell.claim(ttl_ms=60_000).request()), ("invalid-request", "granted"))


@promise("drain")
def drain(cell):
    sidecar = cell.deployment.new_sidecar("pod-drained")
    cell.callback(sidecar.kill)
    holder, waiter = cell.take(sidecar), cell.waiter(sidecar)
    connection = waiter.send()
    becomes(lambda: cell.owners("queue", sidecar), [waiter.owner])
    sidecar.process.terminate()
    equal(waiter.finish(connection), "draining")
    if cell.differs(OUTLIVES_DRAIN):
        remaining = [holder.owner]
    else:
        equal(cell.claim(sidecar, cell.other_lock).request(), "draining")
        equal((holder.renew(), holder.release()), ("granted", "released"))
        remaining = []
    becomes(sidecar.process.poll, 0)
    equal((cell.owners("holders"), cell.owners("queue")), (remaining, []))


@promise("sidecar restart")
def sidecar_restart(cell):
    holder, waiter = cell.take(), cell.queue()
    token = holder.token()
    cell.a.restart()
    becomes(lambda: sorted(it["state"] for it in cell.listed_claims()),
            ["queued"] if cell.differs(NOT_SAVED) else ["granted", "queued"])
    becomes(holder.renew, "granted")
    equal((holder.token(), cell.claim(cell.b).request()), (token, "lock-held"))
    equal(waiter.state(), ("queued", None))
    cell.pass_on(holder, waiter)
    assert waiter.token() > token


@promise("sidecar loss")
def sidecar_loss(cell):
    sidecar = cell.deployment.new_sidecar("pod-lost", session_ttl="4s")
    holder, _, waiter = cell.take(sidecar), cell.queue(sidecar), cell.queue(cell.b)
    eventually(lambda: sidecar.name in str(cell.b.read("/v1/sessions")))
    sidecar.kill()
    eventually(lambda: sidecar.name not in str(cell.b.read("/v1/sessions")))
    if cell.differs(OUTLIVES_SIDECAR):
        equal((cell.owners("holders"), cell.owners("queue")), ([holder.owner], [waiter.owner]))
        equal(cell.b.read(lock_path(cell.lock))["holders"][0]["identity"], sidecar.identity)
        equal(cell.claim(cell.b, claim_id=holder.id).release(), "released")
    becomes(waiter.state, ("granted", None))


@promise("read-only mode")
def read_only_mode(cell):
    holder, node = cell.take(), cell.deployment.serving_node
    equal(cell.take(lock=cell.other_lock).release(), "released")
    token = holder.token()
    node.kill()
    try:
        becomes(lambda: cell.a.metric('sidelock_mode{mode="read-only"}'), 1)
        refused = cell.claim(lock=cell.other_lock)
        assert refused.request() in UNAVAILABLE, refused.answer
        _, verdict = cell.a.call("POST", f"{lock_path(cell.lock)}/verify", {"token": token})
        assert verdict.get("code") in UNAVAILABLE, verdict
        outcomes = holder.renew(), holder.release()
    finally:
        node.start()
    if cell.differs(NEEDS_QUORUM):
        assert set(outcomes) <= set(UNAVAILABLE), outcomes
        equal(eventually(holder.release, lambda seen: seen not in UNAVAILABLE), "released")
    else:
        equal(outcomes, ("granted", "released" if cell.differs(LOCAL_RELEASE) else "accepted"))
    becomes(lambda: cell.claim(cell.b).request(), "granted")
    becomes(lambda: cell.claim(cell.b, cell.other_lock).request(), "granted")
