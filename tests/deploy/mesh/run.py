#!/usr/bin/env python3
"""Tests Sidelock behind a proxy: an Envoy between sidecars and nodes, like that of a service mesh.

    tests/deploy/mesh/run.py PATH_OF_SIDELOCK PATH_OF_ENVOY

Each node is behind a listener of the Envoy. The test runs twice. First, the Envoy forwards bytes, as for an opaque port or
for TLS. Then it proxies HTTP/2, as a mesh does when it detects plaintext gRPC. The test includes a stop of the Envoy.
Injection, certificates and defaults of a real mesh are not tested.
"""

import contextlib
import json
import os
import sys
import tempfile
import threading
import time

sys.dont_write_bytecode = True
HERE = os.path.dirname(os.path.abspath(__file__))
sys.path.append(f"{HERE}/../..")

from pykit import Cluster, Failed, Process, Report, call, expect, get, join_all, reserve_port, stop_all, wait_for

SILENT_S = 20.0  # longer than 15 s, Envoy's default timeout for a route


def envoy_cluster(name, port, http2):
    made = {
        "name": name,
        "connect_timeout": "1s",
        "type": "STATIC",
        "load_assignment": {
            "cluster_name": name,
            "endpoints": [{"lb_endpoints": [{"endpoint": {"address": address(port)}}]}],
        },
    }
    if http2:
        options = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions"
        made["typed_extension_protocol_options"] = {
            options: {
                "@type": f"type.googleapis.com/{options}",
                "explicit_http_config": {"http2_protocol_options": {}},
            }
        }
    return made


def address(port):
    return {"socket_address": {"address": "127.0.0.1", "port_value": port}}


def chain(name, http2):
    filters = "envoy.extensions.filters.network"
    if not http2:
        typed = {"@type": f"type.googleapis.com/{filters}.tcp_proxy.v3.TcpProxy", "stat_prefix": name, "cluster": name}
        return {"name": "envoy.filters.network.tcp_proxy", "typed_config": typed}
    router = "type.googleapis.com/envoy.extensions.filters.http.router.v3.Router"
    # Istio's defaults: no timeout for the route, and five minutes for an idle stream.
    route = {"match": {"prefix": "/"}, "route": {"cluster": name, "timeout": "0s"}}
    typed = {
        "@type": f"type.googleapis.com/{filters}.http_connection_manager.v3.HttpConnectionManager",
        "stat_prefix": name,
        "codec_type": "AUTO",
        "http_filters": [{"name": "envoy.filters.http.router", "typed_config": {"@type": router}}],
        "route_config": {"virtual_hosts": [{"name": name, "domains": ["*"], "routes": [route]}]},
    }
    return {"name": "envoy.filters.network.http_connection_manager", "typed_config": typed}


def envoy(program, directory, fronts, http2):
    """An Envoy with a listener for each node. `fronts` has pairs of ports: the listener's and the node's."""
    config = {"static_resources": {"listeners": [], "clusters": []}}
    for number, (front, core) in enumerate(fronts, 1):
        name = f"core-{number}"
        config["static_resources"]["clusters"].append(envoy_cluster(name, core, http2))
        listener = {"name": name, "address": address(front), "filter_chains": [{"filters": [chain(name, http2)]}]}
        config["static_resources"]["listeners"].append(listener)
    path = f"{directory}/envoy.json"
    with open(path, "w") as file:
        json.dump(config, file)
    command = [program, "-c", path, "--concurrency", "1", "--use-dynamic-base-id", "--log-level", "warning"]
    return Process("envoy", command, f"{directory}/envoy.log")


def mode(sidecar):
    status, body = call(sidecar, "GET", "/v1/mode")
    return body["mode"] if status == 200 else None


def claim(sidecar, lock, wait_ms=0, ttl_ms=60_000):
    return call(sidecar, "POST", "/v1/claims", {"lock": lock, "wait_ms": wait_ms, "ttl_ms": ttl_ms})


def release(sidecar, held):
    expect(204, call(sidecar, "DELETE", f"/v1/claims/{held['claim_id']}"))


def uses_only_proxy(process, sidecar):
    """A sidecar also calls the nodes' own addresses if the proxy is slow at first. It would then outlast the proxy, so it restarts."""
    status = get(sidecar, "/v1/status")
    if not status:
        return False
    configured, discovered = status["cores"][:3], status["cores"][3:]
    if any(node["connected"] for node in discovered):
        process.kill()
        process.start()
    return not discovered and all(node["connected"] for node in configured)


def checks(program, binary, directory, http2):
    """Yields the name of each check that passes. Raises an error if one fails."""
    cluster = Cluster(binary, directory)
    fronts = [(reserve_port(), int(node.grpc.split(":")[1])) for node in cluster.nodes.values()]
    for name in ("pod-1", "pod-2"):
        cluster.add_sidecar(name, core=[f"127.0.0.1:{front}" for front, _ in fronts])
    proxy = envoy(program, directory, fronts, http2)
    with cluster, contextlib.ExitStack() as stack:
        stack.callback(stop_all, [proxy], patience=5.0)
        proxy.start()
        cluster.start()
        one, other = cluster.sidecars_http
        held = expect(201, claim(one, "mesh/a"))
        yield "an app can take a lock"
        expect(409, claim(other, "mesh/a"))
        yield "a held lock is refused to others"
        waited = []
        waiter = threading.Thread(target=lambda: waited.append(claim(other, "mesh/a", wait_ms=30_000)), daemon=True)
        waiter.start()
        wait_for("a waiting claim", lambda: call(one, "GET", "/v1/locks/mesh%2Fa")[1].get("queue"))
        release(one, held)
        join_all(waiter)
        second = expect(201, waited[0])
        if second["token"] <= held["token"]:
            raise Failed(f"token {second['token']} after {held['token']}")
        yield "a release grants the lock to the waiting claim"
        session = call(one, "GET", "/v1/mode")[1]["sessions"][0]["session"]
        silent_until = time.monotonic() + SILENT_S
        while time.monotonic() < silent_until:
            if mode(one) != "normal":
                raise Failed(f"the mode became {mode(one)}")
            time.sleep(0.5)  # nothing should happen, so there is no event to wait for
        if call(one, "GET", "/v1/mode")[1]["sessions"][0]["session"] != session:
            raise Failed("the sidecar has a new session")
        yield f"an idle stream stays open for {SILENT_S:.0f} s"
        release(other, second)
        wait_for("only connections through the proxy", lambda: uses_only_proxy(cluster.sidecars[0], one))
        kept = expect(201, claim(one, "mesh/kept"))
        proxy.kill()
        wait_for("read-only", lambda: mode(one) == "read-only")
        expect(503, claim(one, "mesh/b"))
        yield "without the proxy, no lock is granted"
        proxy.start()
        wait_for("normal", lambda: mode(one) == "normal" and mode(other) == "normal")
        state = expect(200, call(one, "GET", f"/v1/claims/{kept['claim_id']}"))["state"]
        if state != "granted":
            raise Failed(f"the held claim is {state}")
        expect(409, claim(other, "mesh/kept"))
        yield "a claim survives a restart of the proxy"
        release(one, kept)
        expect(201, claim(other, "mesh/kept"))
        yield "the claim can be released after the restart"


def main():
    binary, program = (os.path.abspath(path) for path in sys.argv[1:3])
    report = Report()
    for http2 in (False, True):
        name = "as HTTP/2" if http2 else "as bytes"
        with tempfile.TemporaryDirectory() as directory:
            try:
                for check in checks(program, binary, directory, http2):
                    report.ok(f"{name}: {check}", True)
            except (OSError, KeyError, AssertionError) as error:
                report.ok(f"{name}: {type(error).__name__}: {error}", False)
                with open(f"{directory}/envoy.log") as log:
                    print(log.read()[-2000:])
    sys.exit(report.finish())


main()
