"""Checks what happens to new pods while no injector answers, and how long the API server waits."""

import contextlib
import socket
import time

from controllers import endpoints, pod_of
from helm import NAMESPACE
from injection import labelled_pod, pod, sidecars
from installed import VALUES, helm
from kubectl import Refused

# The webhook's timeout (injector.timeoutSeconds), and a tolerance for slow machines.
PATIENCE, SLACK = 5.0, 3.0
PORT = 8443
TRIES, PAUSE = 50, 0.1


def check(world):
    world.injector.stop()
    gone(world)
    silent(world)
    failing(world)
    back(world)


def timed(world, it):
    began = time.monotonic()
    made, _ = world.kubectl.create(it)
    return made, time.monotonic() - began


def lead(world, *addresses):
    """Sets the endpoints of the injector's Service."""
    service = world.kubectl.get("service", "sidelock-injector", "--namespace", NAMESPACE)
    world.kubectl.apply([endpoints(service, world.injector.pod, addresses)])


def gone(world):
    """First, the injector's address does not answer. Then, the Service has no endpoints."""
    made, seconds = timed(world, labelled_pod("gone"))
    in_time = seconds < PATIENCE + SLACK
    world.report.ok(f"injector down: the pod starts without a sidecar, within the webhook's timeout ({seconds:.1f} s)", not sidecars(made) and in_time)
    lead(world)
    made, seconds = until(world, lambda seconds: seconds < 1.0)
    world.report.ok(f"no endpoints: the pod starts without a sidecar, at once ({seconds:.1f} s)", not sidecars(made) and seconds < 1.0)


def silent(world):
    """The injector's address accepts connections, but never answers."""
    with contextlib.closing(socket.create_server((world.address, PORT))):
        lead(world, world.address)
        made, seconds = until(world, lambda seconds: seconds > 1.0)
    in_time = PATIENCE <= seconds < PATIENCE + SLACK
    world.report.ok(f"injector without an answer: the pod starts after the webhook's timeout ({seconds:.1f} s)", not sidecars(made) and in_time)


def until(world, holds):
    """Creates pods until the API server uses the new endpoints, which takes a moment."""
    for _ in range(TRIES):
        made, seconds = timed(world, labelled_pod(f"try-{time.monotonic_ns()}"))
        if holds(seconds):
            break
        time.sleep(PAUSE)
    return made, seconds


def failing(world):
    """With failurePolicy Fail, labelled pods are refused, and all others start."""
    ok = world.report.ok
    lead(world)
    done = helm(world, "upgrade", *VALUES, "--set", "injector.failurePolicy=Fail")
    ok("Helm changes the failure policy", done.returncode == 0, done.stderr)
    error = ""
    for count in range(TRIES):
        try:
            world.kubectl.create(labelled_pod(f"fail-{count}"))
            time.sleep(PAUSE)
        except Refused as refused:
            error = str(refused)
            break
    ok("a labelled pod is refused, and the error names the webhook", "pods.inject.sidelock.dev" in error, error)
    for what, it in {"without the label": pod("plain"), "in kube-system": labelled_pod("system", {"metadata": {"namespace": "kube-system"}})}.items():
        made, _ = world.kubectl.create(it)
        ok(f"a pod {what} still starts", not sidecars(made))


def back(world):
    kubectl = world.kubectl
    made, _ = kubectl.create(pod_of(kubectl.get("deployment", "sidelock-injector", "--namespace", NAMESPACE), "sidelock-injector-2"))
    world.injector = world.kubelet.run(made)
    lead(world, world.injector.address)
    outcome = "nobody answered"
    for count in range(TRIES):
        try:
            made, _ = kubectl.create(labelled_pod(f"back-{count}"))
            outcome = str(made["spec"].get("initContainers"))
            break
        except Refused as refused:
            outcome = str(refused)
            time.sleep(PAUSE)
    world.report.ok("when the injector is back, pods get sidecars again", len(sidecars(made)) == 1, outcome)
