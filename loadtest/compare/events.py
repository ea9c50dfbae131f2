"""Everyday events. Each begins AT_SECOND after the apps, and fails unless it has taken effect."""

import time
from collections.abc import Callable

from deployment import Deployment

AT_SECOND = 2


def fail_over(deployment: Deployment) -> None:
    deployment.cluster.wait_for_leader().kill()
    deployment.cluster.wait_for_leader()


def lose_quorum(deployment: Deployment) -> None:
    cluster, sidecar = deployment.cluster, deployment.cluster.sidecars[0]
    leader, end = cluster.wait_for_leader(), time.monotonic() + 3
    with leader.down(), cluster.others(leader)[0].down():
        sidecar.wait_for("read-only mode", lambda: sidecar.get("/v1/mode").get("mode", "normal") != "normal")
        time.sleep(max(0, end - time.monotonic()))


def restart_sidecar(deployment: Deployment) -> None:
    sidecar = deployment.cluster.sidecars[0]
    sidecar.kill()
    time.sleep(2)
    sidecar.start()
    sidecar.wait_until_normal()


EVENTS: dict[str, Callable[[Deployment], None]] = {
    "none": lambda _: None,
    "failover": fail_over,
    "outage": lose_quorum,
    "sidecar-restarts": restart_sidecar,
    "pod-dies": Deployment.kill_first_pod,
}
