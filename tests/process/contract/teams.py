"""Promises to teams that share a cluster, each under its own name prefix."""

import contextlib
import http.client
import re
import socket
import uuid

from cell import Cell, promise
from deployment import PATIENCE, eventually
from differences import ID_CROSSES_PREFIXES, NO_COMMON_OWNER
from kinds import Claim, equal
from pykit import Sidecar, expect, lock_path
from pykit.production import NAME_PREFIX, OPEN_RULES, OTHER_TEAM, TEAM

# Both teams use this name, for different locks.
NAMESAKE = "namesake/{eu}"
# What gives a team away. All other promises run as TEAM, so their names and sidecars count too.
TRACES = {TEAM: rf"{TEAM}|app/|quota/|pod-[ab]\b|team-contract", OTHER_TEAM: OTHER_TEAM}
STATIC_ROUTES = {"/", "/openapi.json", "/livez", "/readyz"}
PANELS = ("waits", "deadlocks", "lock_order", "sessions", "contention")


@promise("lock order")
def lock_order(cell: Cell) -> None:
    """The class of a lock is the first part of its name after the prefix."""
    stock, carts = (f"{name}-{uuid.uuid4().hex[:8]}" for name in ("stock", "carts"))
    for sidecar, owner, classes in ((cell.a, "billing", (stock, carts)), (cell.b, "checkout", (carts, stock))):
        first = cell.take(sidecar, f"{classes[0]}/{{eu}}/{owner}", owner=owner)
        second = cell.claim(sidecar, f"{classes[1]}/{{eu}}/{owner}", owner=owner)
        equal((second.request(), second.release(), first.release()), ("granted", "released", "released"))
    for server, prefix in ((cell.a, ""), (cell.b, ""), (cell.deployment.serving_node, NAME_PREFIX)):
        order = server.read("/v1/lock-order?consistency=linearizable")
        if cell.differs(NO_COMMON_OWNER):
            assert stock not in str(order), order
            continue
        found = [it["sample"] for it in order["inversions"] if it["classes"] == [NAME_PREFIX + carts, NAME_PREFIX + stock]]
        equal([(it["held"], it["taken"], it["owner"], it["identity"]) for it in found],
              [(prefix + first.lock, prefix + second.lock, "checkout", cell.b.identity)])


class Incident:
    """Gives a team something in every view: a policy, holders, a waiter, a refused try, a lock order and a deadlock."""

    def __init__(self, cell: Cell, sidecar: Sidecar, team: str) -> None:
        self.sidecar, self.team = sidecar, team
        self.cluster_query = "" if cell.deployment.serving_node is cell.deployment.first_node else "&cluster=eu"
        self.lock, second_lock, third_lock = (f"{team}-{name}/{{eu}}" for name in ("first", "second", "third"))
        self.policy = f"{team}%2F{team}-third%2F"
        policy = {"owner": f"{team}-admins", "after": [f"{team}/{team}-second/"]}
        expect(204, cell.deployment.first_node.call("PUT", f"/v1/policies/{self.policy}", policy))
        self.namesake = cell.take(sidecar, NAMESAKE, owner=f"{team}-namesake")
        self.holder = cell.take(sidecar, self.lock, owner=f"{team}-holder")
        equal(cell.claim(sidecar, self.lock, owner=f"{team}-refused").request(), "lock-held")
        others = [cell.waiter(sidecar, lock, owner=f"{team}-waiter") for lock in (second_lock, third_lock)]
        equal([it.request() for it in others], ["granted"] * 2)
        self.waiter = cell.queue(sidecar, self.lock, owner=f"{team}-waiter")
        equal(cell.waiter(sidecar, second_lock, owner=self.holder.owner).request(), "deadlock")
        self.claims: list[Claim] = [self.waiter, *others, self.holder, self.namesake]

    def reads(self) -> dict[str, list[str]]:
        """The texts that the response of each route must contain. The quote before a name shows that it has lost its prefix."""
        lock, holder, waiter = f'"{self.lock}"', self.holder.owner, self.waiter.owner
        return {
            "/v1/claims": [lock],
            "/v1/claims/{claim_id}": [lock],
            "/v1/claims/{claim_id}/events": [self.waiter.id],
            "/v1/clients/{client_id}/events": [],
            "/v1/consents": [],
            "/v1/contention?window=1h&scope=pod": [lock],
            "/v1/contention?window=1h&scope=cluster": [lock],
            "/v1/deadlocks": [lock, holder, waiter],
            "/v1/deadlocks?group=cycle&limit=1": [lock, holder, waiter],
            "/v1/held-locks": [lock, holder, self.namesake.owner],
            f"/v1/history?limit=1000{self.cluster_query}": [lock, holder, waiter],
            f"/v1/history?source=attempts{self.cluster_query}": [lock],
            "/v1/lock-order": [f'"{self.team}-third/{{eu}}"', waiter],
            "/v1/locks": [lock, holder, self.namesake.owner],
            "/v1/locks?state=contended&limit=1": [lock, holder],
            "/v1/locks/{name}": [f'"{NAMESAKE}"', self.namesake.owner],
            "/v1/locks/{name}/events": [f'"{NAMESAKE}"', self.namesake.owner],
            "/v1/locks/{name}/history": [f'"{NAMESAKE}"', self.namesake.owner],
            "/v1/locks/{name}/why": [f'"{NAMESAKE}"', self.namesake.owner],
            "/v1/mode": ["normal"],
            "/v1/policies": [f"{self.team}-admins"],
            "/v1/policies/{prefix}": [f"{self.team}-admins"],
            "/v1/sessions": [self.sidecar.identity],
            "/v1/status": ['"claims_queued":1'],
            "/v1/waits": [lock, holder, waiter],
            "/metrics": ["sidelock_grants_total"],
            "/ui/live": [lock, holder, waiter, *(f'"{panel}":' for panel in PANELS)],
        }

    def path(self, route: str) -> str:
        route = route.replace("/v1/locks/{name}", lock_path(NAMESAKE))
        return route.format(claim_id=self.waiter.id, client_id=uuid.uuid4().hex, prefix=self.policy)


def text_of(sidecar: Sidecar, path: str) -> str:
    """The body of a GET, or the first event of a stream."""
    with contextlib.closing(http.client.HTTPConnection(sidecar.http, timeout=PATIENCE)) as connection:
        connection.request("GET", path)
        response = connection.getresponse()
        assert response.status == 200, f"GET {path}: {response.status} {response.read()!r}"
        if "text/event-stream" in response.headers["content-type"]:
            return next(line for line in response if line.startswith(b"data:")).decode()
        return response.read().decode()


def assert_hides(team: str, what: str, text: str) -> None:
    found = re.search(TRACES[team], text)
    assert not found, f"{what} reveals the team {team}: {text[max(0, found.start() - 200):found.end() + 200]}"


def assert_shows_only(own: Incident, route: str, other_team: str) -> None:
    def missing() -> list[str]:
        text = text_of(own.sidecar, own.path(route))
        assert_hides(other_team, route, text)
        assert '"forbidden":true' not in text, f"{route}: {text}"
        return [f"{route} lacks {it}: {text}" for it in own.reads()[route] if it not in text]

    eventually(missing, lambda seen: not seen)


def redis_keys(sidecar: Sidecar) -> str:
    with socket.create_connection(sidecar.redis.split(":"), PATIENCE) as connection, connection.makefile() as replies:
        connection.sendall(b"*2\r\n$4\r\nKEYS\r\n$1\r\n*\r\n*1\r\n$4\r\nQUIT\r\n")
        return replies.read()


@promise("own team only")
def own_team_only(cell: Cell) -> None:
    """The other team's incident is the newer one, so it would use up the limits of lists."""
    sidecar = cell.deployment.new_sidecar("teller", team=OTHER_TEAM)
    cell.callback(sidecar.kill)
    own, other = Incident(cell, sidecar, OTHER_TEAM), Incident(cell, cell.a, TEAM)
    documented = {route for route, methods in sidecar.read("/openapi.json")["paths"].items() if "get" in methods}
    equal(documented - STATIC_ROUTES - {route.partition("?")[0] for route in own.reads()}, set())
    for route in own.reads():
        assert_shows_only(own, route, other.team)
        assert_hides(own.team, route, text_of(other.sidecar, other.path(route)))

    keys = redis_keys(sidecar)
    assert_hides(other.team, "KEYS", keys)
    assert own.lock in keys.split(), keys

    # A caller that knows what to ask for gets no more.
    equal(sidecar.read(f"/v1/held-locks?search={other.holder.owner}")["total"], 0)
    equal(sidecar.read(lock_path(NAME_PREFIX + other.lock))["holders"], [])
    expect(404, sidecar.call("GET", f"/v1/policies/{other.policy}"))
    for claim in (other.holder, other.waiter):
        response = sidecar.call("GET", f"/v1/claims/{claim.id}")
        if cell.differs(ID_CROSSES_PREFIXES) and cell.deployment.rules == OPEN_RULES:
            equal(expect(200, response)["locks"][0]["name"], NAME_PREFIX + other.lock)
        else:
            assert_hides(other.team, "a claim's id", str(expect(403 if cell.differs(ID_CROSSES_PREFIXES) else 404, response)))

    held = cell.deployment.serving_node.read("/v1/held-locks?search=namesake&sort=name&consistency=linearizable")["items"]
    equal([(it["name"], it["holder"]["owner"]) for it in held], [(f"{it.team}/{NAMESAKE}", it.namesake.owner) for it in (own, other)])
    equal({claim.release() for claim in own.claims + other.claims}, {"released"})
