"""The shared sidecar of docs/guide/plain-http.md behind real proxies: no lock gets a second holder."""

import contextlib
import functools
import os
import time
from pathlib import Path

import pages
from copies import Copy, Wrong, living, same, starting
from proxies import PROXIES, Proxy, envoy, haproxy, write_certificates
from pykit import WAIT_SECONDS, Cluster, DevServer, clean_environment, expect, lock_path, wait_for
from pykit.production import Credentials, ProductionCluster

JOBS = 5  # HAProxy resets most of its connections to the sidecar, but not all
LEASE_MS = 5_000  # of a claim that is bound to a stream
BLOCKED = {
    "GET": ["/v1/claims", "/v1/claims?lock=a", "/v1/locks", "/v1/locks/a%2Fb/history", "/v1/locks/a%2Fb/why", "/v1/status", "/metrics"],
    "POST": [
        "/v1/claims", "/v1/drain", "/v1/locks/a%2Fb/break", "/v1/locks/a%2Fb/break?/verify", "/v1/locks/..%2Fclaims%2Fa/break",
    ],
}


def shared_sidecar(stack, binary, directory):
    cluster = stack.enter_context(ProductionCluster(binary, directory, Credentials(binary, f"{directory}/tls"), size=1))
    living.add(cluster)
    sidecar = cluster.add_machine("functions", "--api-token-file", f"{directory}/api-token")
    for server in (cluster.nodes[1], sidecar):
        with starting(cluster):
            server.start()
    cluster.nodes[1].wait_for_table_version()
    return sidecar


def dev_server(stack, binary, directory):
    """What `make run` starts."""
    server = DevServer(binary, directory)
    with starting(server):
        server.start()
    stack.callback(server.kill)
    return server


class Site(contextlib.ExitStack):
    """A sidecar, a proxy in front of it, and a folder with `deploy.sh`, which works until it reads a line."""

    def __init__(self, directory):
        super().__init__()
        os.mkdir(directory)
        self.directory, self.token = directory, os.urandom(32).hex()
        self.authorization = {"authorization": f"Bearer {self.token}"}
        Path(directory, "api-token").write_text(self.token)
        Path(directory, "deploy.sh").write_text("#!/bin/sh\necho; echo deploying; read -r _\n")
        Path(directory, "deploy.sh").chmod(0o755)

    def start(self, binary, start_sidecar, configure):
        self.sidecar = start_sidecar(self, binary, self.directory)
        self.sidecar.wait_until_ready()
        wait_for("a session", lambda: self.directly("GET", "/v1/mode")[1].get("mode") == "normal")
        self.proxy = self.enter_context(Proxy(configure, write_certificates(binary, f"{self.directory}/proxy"), self.sidecar.http))
        self.for_curl = self.proxy.set_up_curl()

    def directly(self, method, path, body=None):
        return self.sidecar.call(method, path, body, self.authorization)

    def holders(self, lock):
        return expect(200, self.directly("GET", f"{lock_path(lock)}?consistency=linearizable"))["holders"]

    def script(self, name, text):
        env = clean_environment(API_TOKEN=self.token, **self.for_curl)
        copy = Copy(name, ["bash", "-euc", text], self.directory, env, has_input=True)
        self.callback(copy.kill)
        return copy


def only_routes_of_packages_pass(configure, binary, directory):
    with Site(directory) as site:
        site.start(binary, shared_sidecar, configure)
        call = functools.partial(site.proxy.call, headers=site.authorization)
        for number, path in enumerate(["/v1/clients/k/events", "/v1/locks/a%2Fb/events"]):
            site.script(f"stream-{number}", f'curl -sSN -H "authorization: Bearer $API_TOKEN" "$LOCKS_URL{path}"').line("^(:|event:)")
        # The name of the second lock ends like a route that is blocked.
        for claim, lock in {"first": "a/b", "second": "a/break"}.items():
            token = expect(201, call("PUT", f"/v1/claims/{claim}?client=k", {"lock": lock}))["token"]
            same(f"the state of {lock}", expect(200, call("GET", f"{lock_path(lock)}?consistency=linearizable"))["state"], "held")
            expect(200, call("POST", f"{lock_path(lock)}/verify", {"token": token}))
        expect(200, call("POST", "/v1/clients/k/renew", {"claims": ["first", "second"]}))
        expect(200, call("GET", "/v1/mode"))
        expect(200, call("GET", "/v1/policies"))
        same("a read without the API token", site.proxy.status_of("GET", "/v1/locks/a%2Fb"), 401)
        # Without a sidecar, a request that the proxy forwards gets 502 or 503.
        site.sidecar.kill()
        for method, paths in BLOCKED.items():
            for path in paths:
                same(f"{method} {path}", site.proxy.status_of(method, path, headers=site.authorization), 404)


def recipe_keeps_its_lock(start_sidecar, configure, binary, directory):
    """While jobs deploy, second jobs wait for the same locks. The sidecar ends their waits, not the proxy."""
    *_, recipe = pages.scripts_without_a_sidecar()
    recipes = {f"deploy/{job}": recipe.replace("deploy/prod", f"deploy/{job}") for job in range(JOBS)}
    with Site(directory) as site:
        site.start(binary, start_sidecar, configure)
        firsts = []
        for job, text in enumerate(recipes.values()):
            # One by one: a proxy may give the connection of one caller to the next, instead of closing it.
            firsts.append(site.script(f"first-{job}", text))
            firsts[-1].line("^deploying$")
        seconds = [site.script(f"second-{job}", text) for job, text in enumerate(recipes.values())]
        outcomes = [second.line('"(wait-timeout|granted)"')[1] for second in seconds]
        same("what the second jobs got", outcomes, ["wait-timeout"] * JOBS)
        for second in seconds:
            second.finish(1)
        for first, lock in zip(firsts, recipes, strict=True):
            same(f"holders of {lock} during the work", len(site.holders(lock)), 1)
            first.enter("")
            first.finish()
            same(f"holders of {lock} afterwards", site.holders(lock), [])


def standby_continues_a_durable_claim(configure, binary, directory):
    with Site(directory) as site:
        cluster = site.enter_context(Cluster(binary, f"{directory}/cluster", size=1, sidecars=2))
        with starting(cluster):
            cluster.start()
        cluster.nodes[1].wait_for_table_version()
        first, standby = cluster.sidecars
        proxy = site.enter_context(Proxy(configure, write_certificates(binary, f"{directory}/proxy"), first.http, standby.http))
        wait_for("the first sidecar", lambda: proxy.status_of("GET", "/v1/mode") == 200)
        token = expect(201, proxy.call("PUT", "/v1/claims/job", {"lock": "a/b", "durable": True, "ttl_ms": 600_000}))["token"]
        first.kill()
        wait_for("the standby", lambda: proxy.status_of("GET", "/v1/mode") == 200)
        wait_for("the renewal", lambda: proxy.status_of("POST", "/v1/claims/job/renew", {}) == 200)
        same("the holder's token", expect(200, proxy.call("GET", lock_path("a/b")))["holders"][0]["token"], token)


def safe_deadline(site):
    sent = time.monotonic()
    claim = expect(200, site.proxy.call("GET", "/v1/claims/bound", headers=site.authorization))
    return sent + claim.get("safe_for_ms", 0) / 1000


def stop_proxy(site, stream):
    """Returns the latest safe deadline that the app has learnt, as does `await_timeout`."""
    deadline = safe_deadline(site)
    site.proxy.kill()
    wait_for("the end of the stream", lambda: stream.ended)
    return deadline


def await_timeout(site, stream):
    deadlines = []
    wait_for("the proxy to cut the stream", lambda: deadlines.append(safe_deadline(site)) or stream.ended, pause=0.25)
    return max(deadlines)


def cut_stream_keeps_its_lock(cut, configure, binary, directory):
    """The next holder gets the lock after the first one's safe deadline, and does get it."""
    with Site(directory) as site:
        site.start(binary, shared_sidecar, configure)
        first = expect(201, site.proxy.call("PUT", "/v1/claims/bound", {"lock": "leader", "ttl_ms": LEASE_MS}, site.authorization))
        stream = site.script("stream", 'curl -sSN -H "authorization: Bearer $API_TOKEN" "$LOCKS_URL/v1/claims/bound/events?bind=true"')
        stream.line('"state":"granted"')
        expect(202, site.directly("PUT", "/v1/claims/next", {"lock": "leader", "queue": True, "ttl_ms": 2_000 * int(WAIT_SECONDS)}))
        deadline = cut(site, stream)
        second = wait_for("the next holder", lambda: site.directly("GET", "/v1/claims/next")[1], lambda it: it["state"] == "granted")
        if (early := deadline - time.monotonic()) > 0:
            raise Wrong(f"token {second['token']} was granted {early:.1f} s before the safe deadline of token {first['token']}")
        same("the first claim", site.directly("GET", "/v1/claims/bound")[1]["state"], "expired")


# The longest checks come first.
CHECKS = {
    "envoy cuts a bound stream": functools.partial(cut_stream_keeps_its_lock, await_timeout, envoy),
    "the recipe behind haproxy, with sidelock dev": functools.partial(recipe_keeps_its_lock, dev_server, haproxy),
    **{f"the recipe behind {it.__name__}": functools.partial(recipe_keeps_its_lock, shared_sidecar, it) for it in PROXIES},
    **{f"{it.__name__} stops under a bound stream": functools.partial(cut_stream_keeps_its_lock, stop_proxy, it) for it in PROXIES},
    **{f"a standby behind {it.__name__}": functools.partial(standby_continues_a_durable_claim, it) for it in PROXIES},
    **{f"the routes of {it.__name__}": functools.partial(only_routes_of_packages_pass, it) for it in PROXIES},
}
