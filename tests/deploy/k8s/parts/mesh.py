"""Pods whose traffic iptables redirects to an Envoy, as Istio does. There is no control plane of a mesh.

Like Istio, the rules take the excluded ports from the pod's annotations. The Envoy forwards outbound connections. Nothing
accepts inbound ones, as with strict mutual TLS, so the kubelet's probes work only on an excluded port.
"""

import json
import re

from harness.apps import CONTENDER_TASKS, program
from harness.images import ENVOY_IMAGE
from harness.namespace import container_status

PROXY, PROXY_UID = "istio-proxy", 1337
OUTBOUND_PORT, INBOUND_PORT, ADMIN_PORT = 15001, 15006, 15000
REDIRECT = f"""
for port in $(echo "$OUTBOUND" | tr , ' '); do iptables -t nat -A OUTPUT -p tcp --dport $port -j RETURN; done
for port in $(echo "$INBOUND" | tr , ' '); do iptables -t nat -A PREROUTING -p tcp --dport $port -j RETURN; done
iptables -t nat -A OUTPUT -m owner --uid-owner {PROXY_UID} -j RETURN
iptables -t nat -A OUTPUT -p tcp ! -d 127.0.0.1 -j REDIRECT --to-ports {OUTBOUND_PORT}
iptables -t nat -A PREROUTING -p tcp -j REDIRECT --to-ports {INBOUND_PORT}
"""


def envoy_config():
    def address(port):
        return {"socket_address": {"address": "127.0.0.1", "port_value": port}}

    def extension(kind, **fields):
        return {"name": kind, "typed_config": {"@type": f"type.googleapis.com/envoy.extensions.filters.{kind}", **fields}}

    listener = {
        "address": address(OUTBOUND_PORT), "listener_filters": [extension("listener.original_dst.v3.OriginalDst")],
        "filter_chains": [{"filters": [extension("network.tcp_proxy.v3.TcpProxy", stat_prefix="outbound", cluster="original")]}],
    }
    cluster = {"name": "original", "type": "ORIGINAL_DST", "lb_policy": "CLUSTER_PROVIDED"}
    return json.dumps({"admin": {"address": address(ADMIN_PORT)}, "static_resources": {"listeners": [listener], "clusters": [cluster]}})


def meshed_pod(apps, name, directions):
    """`directions` says which lists of excluded ports the rules follow."""
    def excluded(direction):
        path = f"metadata.annotations['traffic.sidecar.istio.io/exclude{direction}Ports']"
        return {"name": direction.upper(), "valueFrom": {"fieldRef": {"fieldPath": path}}}

    rules = {
        "name": "istio-init", "image": ENVOY_IMAGE, "command": ["sh", "-ec", REDIRECT], "env": [excluded(it) for it in directions],
        "securityContext": {"capabilities": {"add": ["NET_ADMIN", "NET_RAW"]}},
    }
    proxy = {
        "name": PROXY, "image": ENVOY_IMAGE, "restartPolicy": "Always", "securityContext": {"runAsUser": PROXY_UID},
        "command": ["envoy", "--concurrency", "1", "--disable-hot-restart", "--log-level", "warning", "--config-yaml", envoy_config()],
    }
    return apps.pod(name, program("app", *CONTENDER_TASKS), initContainers=[rules, proxy])


def proxied_connections(apps, pod):
    stats = apps.kubectl("exec", pod, "--container", PROXY, "--", "wget", "-qO-", f"http://127.0.0.1:{ADMIN_PORT}/stats")
    return int(re.search(r"tcp.outbound.downstream_cx_total: (\d+)", stats)[1])


def check(world):
    world.usual_release()
    world.images.envoy()
    apps, pods = world.apps, {"excluded": ["Inbound", "Outbound"], "proxied": ["Inbound"]}
    with world.contended("behind Envoy"):
        for name, directions in pods.items():
            apps.create(meshed_pod(apps, name, directions))
        apps.wait_progress(*pods)
        world.ok("with the injector's exclusions, the sidecar bypasses the proxy", proxied_connections(apps, "excluded") == 0)
        world.ok("without the outbound one, it works through the proxy", proxied_connections(apps, "proxied") > 0)
        world.machines.signal(apps.get("pod", "proxied"), PROXY, "SIGKILL")
        world.eventually("the proxy restarts", lambda: container_status(apps.get("pod", "proxied"), PROXY)["restartCount"] == 1)
        apps.wait_progress("proxied")
