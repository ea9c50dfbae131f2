"""The chart's values send the spans of nodes and injected sidecars to an HTTPS endpoint, with headers from a secret.

The endpoint only records requests. tests/deploy/collector judges the spans with a real Collector.
"""

import contextlib

from harness.apps import granted, idle_pod
from harness.commands import run, wait_for
from harness.machines import MACHINES, TEST_ADDRESS
from harness.namespace import RESTRICTED, Namespace
from harness.servers import Authority, https_server

PORT = 4318


@contextlib.contextmanager
def collector(world, authority):
    """Listens at each machine's address, like the pods of a DaemonSet. Yields (authorization, body) of all exports."""
    addresses = run("kubectl", "get", "nodes", "--output=jsonpath={..addresses[?(@.type=='InternalIP')].address}").split()
    certificate, exports = authority.issue("collector", *(f"IP:{it}" for it in addresses)), []
    with contextlib.ExitStack() as stack:
        port = stack.enter_context(https_server(certificate, lambda headers, body: exports.append((headers["authorization"], body))))
        rule = ("PREROUTING", "--protocol", "tcp", "--dport", str(PORT), "--jump", "DNAT", "--to-destination", f"{TEST_ADDRESS}:{port}")
        for machine in MACHINES:
            stack.enter_context(world.machines.iptables_rule(machine, "nat", *rule))
        yield exports


def check(world):
    world.clear()
    authority = Authority(world.new_folder())
    release, shop, bank = world.release.ensure(RESTRICTED), Namespace("shop").ensure(), Namespace("bank").ensure()
    for namespace in (release, shop):
        namespace.kubectl("create", "secret", "generic", "otlp", f"--from-literal=headers=authorization=Bearer {namespace.name}")
    telemetry = {
        "otlpEndpoint": f"https://$(HOST_IP):{PORT}", "headersSecret": "otlp", "ca": authority.pem.decode(), "env": {"OTEL_BSP_SCHEDULE_DELAY": "200"},
    }
    with collector(world, authority) as exports:
        release.install({"core": {"replicas": 1}, "injector": {"replicas": 1}, "telemetry": telemetry})
        world.wait_injection()
        for namespace in (shop, bank):
            namespace.create(idle_pod("traced"))
            namespace.wait_ready("traced")
            granted(namespace, "traced", "orders/1")
        for what, key, instance, span in (
            ("a node sends spans with its key", "Bearer sidelock", b"sidelock.sidelock-core-", b"lock.operation"),
            ("a sidecar sends spans with the key of its namespace", "Bearer shop", b"shop.traced.sidelock", b"lock.acquire"),
            ("a sidecar runs in a namespace without the secret", None, b"bank.traced.sidelock", b"lock.acquire"),
        ):
            def keys(instance=instance, span=span):
                return {sent for sent, body in list(exports) if instance in body and span in body}

            world.ok(what, wait_for(what, keys) == {key}, str(keys()))
    world.ok("all references to variables are expanded", not any(b"$(POD_" in body or b"$(NODE_" in body for _, body in exports))
