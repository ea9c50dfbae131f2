"""Promises about what operators see of claims."""

import json
import datetime
import time
import urllib.parse

from cell import becomes, promise
from claims import SHORT_TTL_MS, waiting_promise
from deployment import eventually
from differences import LOCAL_WAITS, PUBLIC_VALUE, SECRET_ID
from kinds import equal
from pykit import lock_path, read
from pykit.production import NAME_PREFIX

HOLD_MS = 200
# Sidecar and node start their measurements at different moments.
MEASURED_MS_MIN = HOLD_MS // 2


def contend(cell):
    """One claim holds the lock while another waits. Then both end."""
    holder, waiter = cell.take(), cell.queue()
    time.sleep(HOLD_MS / 1000)
    cell.pass_on(holder, waiter)
    equal(waiter.release(), "released")
    return holder, waiter


@promise("lists")
def lists(cell):
    holder, waiter = cell.take(), cell.queue()
    listed = cell.listed_claims()
    equal(sorted(claim["state"] for claim in listed), ["granted", "queued"])
    locks = cell.b.read(f"/v1/locks?prefix={urllib.parse.quote(cell.prefix)}")["items"]
    equal([(it["name"], it["holders"][0]["owner"], it["queue_length"]) for it in locks], [(cell.lock, holder.owner, 1)])
    waits = [edge for edge in cell.b.read("/v1/waits")["edges"] if edge["lock"] == cell.lock]
    equal([(edge["waiter"]["owner"], edge["blocker"]["owner"]) for edge in waits], [(waiter.owner, holder.owner)])
    shown = locks[0]["holders"][0]
    equal(shown.pop("value", None), holder.id if cell.differs(PUBLIC_VALUE) else None)
    equal("~" in shown["claim_id"], cell.differs(SECRET_ID))
    equal([holder.id in str(items) for items in (listed, locks, waits)], [not cell.differs(SECRET_ID)] * 3)
    cell.pass_on(holder, waiter)
    equal((waiter.release(), cell.listed_claims()), ("released", []))


@promise("pages of lists")
def pages_of_lists(cell):
    def listed(query):
        first = path = f"/v1/locks?prefix={urllib.parse.quote(cell.prefix)}&limit=1&consistency=linearizable&{query}"
        items = []
        while path:
            page = cell.b.read(path)
            items += [(it["name"], it["holders"][0]["owner"]) for it in page["items"]]
            path = page.get("next_cursor") and f"{first}&cursor={urllib.parse.quote(page['next_cursor'])}"
        return items

    for number in range(4):
        equal(cell.take(lock=f"{cell.prefix}{number}").release(), "released")
    holder = cell.take()
    equal(listed("state=held"), [(cell.lock, holder.owner)])
    holder, _ = cell.take(lock=cell.other_lock), cell.queue(lock=cell.other_lock)
    equal(listed("state=contended"), [(cell.other_lock, holder.owner)])


@promise("wait graph")
def wait_graph(cell):
    """No other read takes a delegation back first."""
    holder, waiter = cell.take(), cell.queue()
    waits = [edge for edge in cell.b.read("/v1/waits?consistency=linearizable")["edges"] if edge["lock"] == cell.lock]
    equal([(edge["waiter"]["owner"], edge["blocker"]["owner"]) for edge in waits], [(waiter.owner, holder.owner)])


@promise("why")
def why(cell):
    holder, waiter = cell.take(), cell.queue()
    for server, lock in ((cell.b, cell.lock), (cell.a, cell.lock), (cell.deployment.serving_node, cell.lock_at_node)):
        answer = server.read(f"{lock_path(lock)}/why?consistency=linearizable")
        equal([(it["owner"], it["identity"], it["token"]) for it in answer["holders"]],
              [(holder.owner, cell.a.identity, holder.token())])
        equal([(it["owner"], it["identity"]) for it in answer["queue"]], [(waiter.owner, cell.a.identity)])
        assert cell.a.identity in answer["why"], answer["why"]


@promise("reads at a node")
def reads_at_a_node(cell):
    holder = cell.take()
    deployment, path = cell.deployment, f"{lock_path(cell.lock_at_node)}?consistency=linearizable"
    status, answer = deployment.first_node.call("GET", path)
    if deployment.first_node is not deployment.serving_node:
        equal((status, answer["code"], answer["cluster"]), (421, "wrong-cluster", "eu"))
        answer = read(answer["addresses"][0], path, tls=deployment.credentials.context())
    equal(json.loads(deployment.operate("locks", "get", cell.lock_at_node, "--json"))["holders"][0]["owner"], holder.owner)
    equal((answer["state"], [it["owner"] for it in answer["holders"]]), ("held", [holder.owner]))


@promise("history")
def history(cell):
    holder, waiter = contend(cell)
    records = [cell.record(claim, event) for claim in (holder, waiter) for event in ("granted", "ended")]
    equal(records, sorted(records, key=lambda record: record["revision"]))
    equal({record.get("identity") for record in records}, {cell.a.identity})
    equal([record.get("cause") for record in records], [None, "released"] * 2)
    tokens = [record["locks"][0]["token"] for record in records]
    assert tokens[0] == tokens[1] < tokens[2] == tokens[3], tokens
    assert records[1].get("held_ms", 0) >= MEASURED_MS_MIN, records[1]


@waiting_promise("waited_ms")
def waited_ms(cell):
    began = time.monotonic()
    holder, waiter = cell.take(), cell.queue()
    eventually(lambda: waiter.view()["waited_ms"], lambda seen: seen >= HOLD_MS)
    cell.pass_on(holder, waiter)
    waited = waiter.view()["waited_ms"]
    assert HOLD_MS <= waited <= (time.monotonic() - began) * 1000, waited
    equal((waiter.renew(), waiter.answer["waited_ms"], waiter.release()), ("granted", waited, "released"))
    record = cell.record(waiter, "ended")
    assert record.get("waited_ms", 0) >= MEASURED_MS_MIN, record


@promise("contention")
def contention(cell):
    def is_counted(items):
        return any(it["waits"] >= 1 and min(it["wait_ms"], it["hold_ms"]) >= MEASURED_MS_MIN for it in items)

    def items(query):
        return [it for it in cell.a.read(f"/v1/contention?limit=100{query}")["items"] if it["lock"] == cell.lock]

    _, waiter = contend(cell)
    eventually(lambda: items(""), is_counted)
    if cell.differs(LOCAL_WAITS):
        becomes(lambda: [(it["waits"], it["holds"]) for it in items("&scope=cluster")], [(1, 0)])
    waited = cell.record(waiter, "ended")["waited_ms"]
    for scope in ("pod", "cluster"):
        [lock] = items(f"&scope={scope}")
        equal([it["waited_ms"] for it in lock["samples"] if it["owner"] == waiter.owner], [waited])
    if not cell.differs(LOCAL_WAITS):
        eventually(lambda: items("&scope=cluster"), is_counted)


@promise("refused tries")
def refused_tries(cell):
    def counted(sidecar, scope):
        items = sidecar.read(f"/v1/contention?limit=100&scope={scope}")["items"]
        return [it["refused_tries"] for it in items if it["lock"] == cell.lock]

    cell.take()
    tries = [cell.claim(sidecar) for sidecar in (cell.a, cell.a, cell.b)]
    equal([it.request() for it in tries], ["lock-held"] * 3)
    equal((counted(cell.a, "pod"), counted(cell.b, "pod")), ([2], [1]))
    becomes(lambda: (counted(cell.a, "cluster"), counted(cell.b, "cluster")), ([3], [3]))
    path = f"/v1/history?source=attempts&prefix={urllib.parse.quote(cell.lock_at_node)}"
    listed = cell.deployment.serving_node.read(path)["items"]
    equal(sum(it["refused_tries"] for it in listed), 3)
    assert not any(it.id in str(listed) for it in tries), listed


@promise("times")
def times(cell):
    began = time.time()
    holder = cell.take()
    time.sleep(HOLD_MS / 1000)
    equal(holder.release(), "released")
    granted, ended = (datetime.datetime.fromisoformat(cell.record(holder, it)["time"]).timestamp() for it in ("granted", "ended"))
    assert began - 0.1 <= granted <= ended - MEASURED_MS_MIN / 1000 <= time.time(), (began, granted, ended)


@promise("metrics")
def metrics(cell):
    sidecar = cell.deployment.new_sidecar("pod-measured")
    cell.callback(sidecar.kill)

    def values(*series):
        return [sidecar.metric(f"sidelock_{name}") for name in series]

    gauges = 'claims{state="granted"}', 'claims{state="queued"}'
    counters = 'claims_ended_total{state="released"}', "hold_seconds_count", "wait_seconds_count"
    holder, waiter = cell.take(sidecar), cell.queue(sidecar)
    becomes(lambda: values(*gauges), [1, 1])
    ended, holds, waits = values(*counters)
    equal(values("grants_total"), [ended + 1])
    cell.pass_on(holder, waiter)
    equal(waiter.release(), "released")
    becomes(lambda: values(*gauges, *counters), [0, 0, ended + 2, holds + 2, waits + 1])

    def of_class(*names):
        return values(*(f'class_{name}{{class="{NAME_PREFIX}app"}}' for name in names))

    becomes(lambda: of_class("hold_seconds_count", "wait_seconds_count", "losses_total"), [holds + 2, waits + 1, 0])
    expiring = cell.take(sidecar, cell.other_lock, ttl_ms=SHORT_TTL_MS)
    holder = cell.take(sidecar)
    equal(cell.claim(sidecar).request(), "lock-held")
    equal(cell.waiter(sidecar, wait_ms=300).request(), "wait-timeout")
    equal(holder.release(), "released")
    becomes(lambda: values('claims_ended_total{state="expired"}'), [1])
    cell.record(expiring, "ended")
    equal([expiring.renew(), expiring.release()], ["claim-lost"] * 2)
    becomes(lambda: of_class("refused_tries_total", "timeouts_total", "losses_total"), [1, 1, 1])


@promise("spans")
def spans(cell):
    holder, collector = cell.take(), cell.deployment.collector
    equal(holder.release(), "released")

    def span(name, attribute, value):
        return eventually(lambda: [it for it in collector.spans(name) if it.get(attribute) == value])[0]

    acquire = span("lock.acquire", "lock.owner", holder.owner)
    equal((acquire["lock.name"], acquire["lock.outcome"]), (cell.lock, "granted"))
    hold = span("lock.hold", "lock.claim.id", acquire["lock.claim.id"])
    equal((hold["lock.name"], hold["lock.end.state"]), (cell.lock, "released"))
    equal(holder.id.encode() in b"".join(collector.bodies), not cell.differs(SECRET_ID))
