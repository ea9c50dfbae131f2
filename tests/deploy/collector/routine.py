"""With the default sampler, renewals, releases, keep-alives and polling start no trace unless they fail."""

import collections
import contextlib
import http.client
import socket
from collections.abc import Iterator
from typing import Any

import received
from pykit import Failed, expect
from pykit.production import ProductionCluster
from sampling import Claim

ENVIRONMENT: dict[str, str] = {}
POLLED = ["/ui/", "/ui/live", "/v1/history", "/v1/locks", "/v1/held-locks", "/v1/contention", "/v1/locks/a/why",
          "/v1/locks/a", "/v1/locks/a/history", "/v1/locks/a/events", "/v1/clients/app/events"]
EXTEND = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('pexpire', KEYS[1], 90000) end return 0"
# A command, its reply, and whether it starts a trace.
REDIS = [
    ("SET,key,me,NX,PX,60000", "+OK", True),
    ("PING", "+PONG", False),
    ("PEXPIRE,key,70000", ":1", False),
    ("SET,key,me,IFEQ,me,PX,80000", "+OK", False),
    ("EVAL,EXTEND,1,key,me", ":1", False),
    ("WATCH,key", "+OK", False),
    ("GET,key", "$2 me", False),
    ("MULTI", "+OK", False),
    ("PEXPIRE,key,100000", "+QUEUED", False),
    ("EXEC", "*1 :1", False),
    ("EVAL,EXTEND,1,key,other", ":0", True),
    ("DELIFEQ,key,me", ":1", False),
    ("EXPIRE,key,60", ":0", True),
]


class Scenario:
    def __init__(self, cluster: ProductionCluster, collector: Any) -> None:
        self.collector, self.pod = collector, cluster.add_pod("till", serves_redis=True)
        cluster.start()
        cluster.nodes[1].wait_for_table_version()
        with contextlib.ExitStack() as streams:
            for path in POLLED:
                connection = streams.enter_context(contextlib.closing(http.client.HTTPConnection(self.pod.http, timeout=60)))
                connection.request("GET", path)
                expect(200, (streams.enter_context(connection.getresponse()).status, path))
            self.renew_claims()
        self.renew_key()

    def renew_claims(self) -> None:
        claims = [Claim(self.pod, "a", True), Claim(self.pod, "b", True, durable=True)]
        for ids in ([claims[0].id], ["unknown"]):
            expect(200, self.pod.call("POST", "/v1/clients/app/renew", {"claims": ids}))
        for claim in claims:
            self.pod.read(claim.path)
            for headers in ([], [("traceparent", f"00-{claim.trace}-{'2' * 16}-01")]):
                expect(200, self.pod.call("POST", f"{claim.path}/renew", {}, headers))
            claim.release()
            expect(410, self.pod.call("POST", f"{claim.path}/renew", {}))

    def renew_key(self) -> None:
        host, port = self.pod.redis.split(":")
        with socket.create_connection((host, port), 60) as connection, connection.makefile() as replies:
            for command, right, _ in REDIS:
                words = [word.replace("EXTEND", EXTEND) for word in command.split(",")]
                connection.sendall((f"*{len(words)}\r\n" + "".join(f"${len(it)}\r\n{it}\r\n" for it in words)).encode())
                if (reply := [replies.readline().strip() for _ in right.split()]) != right.split():
                    raise Failed(f"{command} returned {reply}")

    def judge(self) -> Iterator[tuple[str, object, object]]:
        """Yields a statement, what was seen, and what is right."""
        spans = [it for it in received.spans(self.collector.traces) if it["service"] == "sidelock-sidecar"]
        roots = collections.Counter(it["name"] for it in spans if not it["parent"])
        right = collections.Counter(f"redis {command.split(',')[0]}" for command, _, is_traced in REDIS if is_traced)
        right.update({"POST /v1/claims/{claim_id}/renew": 2, "POST /v1/clients/{client_id}/renew": 1})
        yield "only takes and failures start traces", roots, right
        renewals = [(it["attributes"]["http.response.status_code"], it["parent"]) for it in spans if "{claim_id}/renew" in it["name"]]
        yield "a renewal joins the trace of its app", sorted(renewals), [("200", "2" * 16)] * 2 + [("410", "")] * 2
        errors = [(it["attributes"].get("url.path"), it["attributes"]["error.type"]) for it in spans if "error.type" in it["attributes"] and "POST" in it["name"]]
        yield "a renewal that has lost claims names its error, but not its client", errors, [("/v1/clients/REDACTED/renew", "claim-lost")]
        take = next(it for it in spans if it["name"] == "redis SET")
        children = [(it["name"], take["from"] <= it["from"]) for it in spans if it["parent"] == take["id"]]
        yield "the span of a command begins before its child", children, [("lock.acquire", True)]
