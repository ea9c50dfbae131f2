"""Checks docker/compose.tls.yaml: the same cluster with mutual TLS. `sidelock certs` creates the certificates."""

import ledger
from cluster import CORES
from cluster_checks import start
from engine import Ignored
from image import health
from ledger import Ledger

# Calls a node's gRPC port without TLS, and with TLS but without a certificate. A node that accepts the connection sends its
# HTTP/2 settings, a frame of type 4.
STRANGER = """
import socket, ssl
def taken(wrap):
    try:
        with wrap(socket.create_connection(("core-1.cluster", 5626), 5)) as stream:
            stream.sendall(b"PRI * HTTP/2.0\\r\\n\\r\\nSM\\r\\n\\r\\n" + bytes([0, 0, 0, 4, 0, 0, 0, 0, 0]))
            # With TLS 1.3, the first read shows a refusal.
            return stream.recv(9)[3:4] == b"\\4"
    except (ssl.SSLError, ConnectionError):
        return False
context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
context.set_alpn_protocols(["h2"])
print(taken(lambda stream: stream), taken(context.wrap_socket))
"""


def takes_strangers(world, cluster):
    said = world.docker("exec", cluster.ids["app-1"], "python3", "-c", STRANGER)
    return [word == "True" for word in said.split()]


def plaintext_accepts_strangers(world):
    """Without TLS, the first call succeeds. So the check for refused calls can fail."""
    assert takes_strangers(world, world.cluster) == [True, False]


def grants_over_tls(world):
    """With TLS, apps get locks, health checks and scrapes work, and callers without a certificate are refused."""
    if world.docker.tried("run", "--rm", world.image, "certs", "--help").returncode != 0:
        raise Ignored("this binary has no command `certs`")
    cluster, followed = world.tls_cluster, Ledger()
    # Both clusters use the same ports of this machine.
    world.cluster.down()
    try:
        cluster.compose("run", "--rm", "certs")
        took = start(world, cluster, followed)
        world.say(f"with TLS, both apps get the lock in turns {took:.1f} s after `compose up`; {cluster.leader()} leads")
        for core in CORES:
            world.wait_for(f"{core} to be healthy", lambda it=cluster.ids[core]: health(world.docker, it) == "healthy")
        world.wait_for("five scraped targets", lambda: cluster.query('sum(up{job=~"sidelock-.*"})') == 5)
        assert takes_strangers(world, cluster) == [False, False]
        wrong = ledger.find_errors(followed.holds())
        assert not wrong, wrong[0]
    except Exception:
        for service in cluster.ids:
            world.say(f"the end of the log of {service}:\n{cluster.logs(service)}")
        raise
    finally:
        followed.stop()
        cluster.down()
