"""With a ratio of 0.01, each long wait has a span, and each link, exemplar and shown trace id leads to an exported trace."""

import concurrent.futures
import os
import re
from collections.abc import Iterator
from typing import Any

import received
from pykit import expect, lock_path, wait_for
from pykit.client import exchange
from pykit.production import NAME_PREFIX, ProductionCluster
from pykit.servers import Sidecar

ENVIRONMENT = {"OTEL_TRACES_SAMPLER": "parentbased_traceidratio", "OTEL_TRACES_SAMPLER_ARG": "0.01"}
KINDS = {"session": {}, "local": {}, "delegated": {}, "durable": {"durable": True}, "shared": {"mode": "shared"}}
SECRET = "hush-hush"  # ends the id of each durable claim
CALL_SITE = "billing.py:7"


class Claim:
    """With `is_sampled` None, the app sends no trace, and the ratio decides."""

    def __init__(self, sidecar: Sidecar, lock: str, is_sampled: bool | None, status: int = 201, **fields: Any) -> None:
        self.sidecar, self.lock, self.is_sampled, self.trace = sidecar, lock, is_sampled, os.urandom(16).hex()
        self.id = os.urandom(8).hex() + (SECRET if fields.get("durable") else "")
        self.path = f"/v1/claims/{self.id}"
        headers = [] if is_sampled is None else [("traceparent", f"00-{self.trace}-{'1' * 16}-0{is_sampled:d}")]
        body = {"lock": lock, "ttl_ms": 120_000, **({"queue": True} if status == 202 else {"wait_ms": 25_000}), **fields}
        self.answer = expect(status, sidecar.call("PUT", self.path, body, headers))

    def release(self) -> None:
        self.sidecar.call("DELETE", self.path)

    def release_when_granted(self) -> None:
        wait_for("the grant", lambda: self.sidecar.read(self.path)["state"] == "granted")
        self.release()


def delegate(sidecar: Sidecar, lock: str) -> None:
    def is_granted_locally() -> bool:
        claim = Claim(sidecar, lock, False)
        claim.release()
        return claim.answer["local"]

    wait_for("a delegation", is_granted_locally, pause=0)


class Scenario:
    def __init__(self, cluster: ProductionCluster, collector: Any) -> None:
        self.collector, self.node = collector, cluster.nodes[1]
        self.one, self.two = cluster.add_pod("till"), cluster.add_pod("stock")
        cluster.start()
        self.node.wait_for_table_version()
        self.pairs = [self.queue(kind, *sampled) for kind in KINDS for sampled in ((False, False), (True, False), (False, True))]
        # After these, all queued claims have waited for over a second.
        self.timeouts = [Claim(self.two, self.pairs[0][0].lock, None, 409, wait_ms=1_100, durable=it) for it in (False, True)]
        self.views = self.read_all("/v1/waits") + [self.two.read(f"{lock_path(it.lock)}/why") for it, _ in self.pairs]
        for holder, waiter in self.pairs:
            holder.release()
            waiter.release_when_granted()
        self.over_budget = self.exceed_budget()
        with concurrent.futures.ThreadPoolExecutor(4) as pool:
            list(pool.map(lambda sidecar: Claim(sidecar, "busy", None).release(), [self.one, self.two] * 100))
        self.views += self.read_all("/v1/history?limit=1000") + self.read_all("/v1/contention")
        accept = [("accept", "application/openmetrics-text")]
        self.scrapes = {it.name: exchange(it.http, "GET", "/metrics", None, accept, tls=it.tls and it.tls.context())[1]
                        for it in (self.one, self.two, self.node)}

    def read_all(self, path: str) -> list[dict]:
        return [server.read(path) for server in (self.two, self.node)]

    def queue(self, kind: str, is_holder_sampled: bool, is_waiter_sampled: bool) -> tuple[Claim, Claim]:
        lock = f"{kind}/holder-{is_holder_sampled:d}/waiter-{is_waiter_sampled:d}"
        if kind in ("local", "delegated"):
            delegate(self.one, lock)
        holder = Claim(self.one, lock, is_holder_sampled, durable=kind == "durable", app={"call_site": CALL_SITE})
        return holder, Claim(self.one if kind == "local" else self.two, lock, is_waiter_sampled, 202, **KINDS[kind])

    def exceed_budget(self) -> Claim:
        policy = lock_path(f"{NAME_PREFIX}urgent").replace("/locks/", "/policies/")
        expect(204, self.node.call("PUT", policy, {"wait_budget_ms": 1}))
        wait_for("the policy", lambda: "urgent" in exchange(self.two.http, "GET", "/metrics")[1])
        holder, waiter = Claim(self.one, "urgent", False), Claim(self.two, "urgent", False, 202)
        self.two.call("PUT", "/v1/claims/brief", {"lock": "urgent", "ttl_ms": 60_000, "wait_ms": 20})  # outlasts the budget
        holder.release()
        waiter.release_when_granted()
        return waiter

    def judge(self) -> Iterator[tuple[str, object, object]]:
        """Yields a statement, what was seen, and what is right."""
        spans = received.spans(self.collector.traces)
        traces = {span["trace"] for span in spans}
        yield from self.judge_long_waits([span for span in spans if span["name"] == "lock.long_wait"])
        yield from self.judge_exemplars(traces)
        links = {link for span in spans for link in span["links"]}
        yield "each link leads to a span", (bool(links), links - {(it["trace"], it["id"]) for it in spans}), (True, set())
        shown = set(re.findall(r"'trace_id': '(\w+)'", str(self.views)))
        yield "each trace id of the page and of `why` leads to a trace", (bool(shown), shown - traces), (True, set())
        busy = [it for it in spans if it["name"] == "lock.acquire" and it["attributes"]["lock.name"] == "busy"]
        yield "the ratio applies to other claims", len(busy) < 30, True
        yield "no span has the id of a durable claim", [it for it in spans if SECRET in str(it)], []

    def judge_long_waits(self, spans: list[dict]) -> Iterator[tuple[str, object, object]]:
        def describe(trace: str) -> list[tuple]:
            keys = ("lock.outcome", "lock.holder.identity", "lock.holder.call_site")
            return [(*map(it["attributes"].get, keys), it["attributes"]["lock.wait.duration"] >= 1, [to for to, _ in it["links"]])
                    for it in spans if it["trace"] == trace]

        for holder, waiter in self.pairs:
            seen = describe(waiter.trace)
            # Both the leader and the waiter's sidecar know a holder in the same pod. The sidecar omits the verified identity.
            is_local = waiter.sidecar is self.one and any(it[1] == "shop/till" for it in seen)
            right = ("granted", "shop/till" if is_local else self.one.identity, CALL_SITE, True, [holder.trace] if holder.is_sampled else [])
            yield f"the long wait for {waiter.lock} names its holder", seen, [right]
        for claim in self.timeouts:
            right = ("wait-timeout", self.one.identity, CALL_SITE, True, [])
            yield "the trace id of a timeout leads to its wait", describe(claim.answer["trace_id"]), [right]
        yield "a wait beyond its budget is long", len(describe(self.over_budget.trace)), 1

    def judge_exemplars(self, traces: set[str]) -> Iterator[tuple[str, object, object]]:
        for name, text in self.scrapes.items():
            ids = re.findall(r'# \{trace_id="(\w+)"\} \S+ \d{10}', text)
            seen = (bool(ids), len(ids), set(ids) - traces)
            yield f"each exemplar of {name} has a time and a trace", seen, (True, text.count("trace_id"), set())
        sent = {
            (key, it["traceId"], it.get("asDouble"), it["timeUnixNano"])
            for key, exports in received.metrics(self.collector.metrics).items() for metric in exports
            for point in metric.get("histogram", {}).get("dataPoints", []) for it in point.get("exemplars", [])
        }
        yield "each exemplar of OTLP has a trace", (bool(sent), {it[1] for it in sent} - traces), (True, set())
        yield "each exemplar of OTLP keeps its time", len(sent), len({it[:3] for it in sent})
