"""The sidecar's CPU and memory: under the rules of a namespace, in Guaranteed pods, and after a resize."""

import json
import time

from harness.apps import idle_pod, request
from harness.commands import wait_for
from harness.namespace import Namespace, container_status
from parts.injection import labelled_pod

SIZE = {"cpu": "200m", "memory": "128Mi"}
BURSTABLE = {"requests": SIZE, "limits": SIZE | {"memory": "256Mi"}}
RULES = [
    {"kind": "LimitRange", "spec": {"limits": [{"type": "Container", "min": {"cpu": "50m", "memory": "64Mi"}, "maxLimitRequestRatio": {"memory": "2"}}]}},
    {"kind": "ResourceQuota", "spec": {"hard": {"limits.cpu": "8"}}},
]
MEBIBYTE = 1 << 20
# Two liveness probes.
IDLE_SECONDS = 60


def sized_pod(resources):
    return labelled_pod("sized", {"spec": {"initContainers": [], "containers": [{"name": "app", "image": "a:1", "resources": resources}]}})


def check(world):
    release = world.usual_release()
    ruled = Namespace("ruled").ensure()
    guaranteed = sized_pod({"requests": SIZE, "limits": SIZE})
    made, warnings = ruled.create(guaranteed, "--dry-run=server")
    world.ok("a Guaranteed pod stays Guaranteed", made["status"]["qosClass"] == "Guaranteed" and "initContainers" in made["spec"] and not warnings)
    ruled.apply(*({"apiVersion": "v1", "metadata": {"name": "rule"}, **rule} for rule in RULES))
    world.eventually("the rules of a namespace refuse the default resources", lambda: "minimum" in ruled.refusal(sized_pod(BURSTABLE)))
    amounts = {"requests": {"cpu": "50m", "memory": "64Mi"}, "limits": {"cpu": "500m"}}
    release.upgrade({"injector": {"sidecarResources": amounts}}, "--wait")
    release.wait_rollout("injector")
    world.eventually("with one value of the chart, they admit the pod", lambda: not ruled.refusal(sized_pod(BURSTABLE)))
    release.helm("rollback", "sidelock", "--wait")
    release.wait_rollout("injector")
    world.wait_injection()
    check_budgets(world)


def budget(apps, pod):
    return request(apps, pod, "GET", "/v1/status")[1]["memory"]["budget_bytes"] / MEBIBYTE


def check_budgets(world):
    apps = world.apps
    apps.create(idle_pod("resized"))
    apps.create(idle_pod("shared", resources={"limits": {"memory": "224Mi"}}))
    for name in ("resized", "shared"):
        apps.wait_ready(name)
    world.ok("under a limit of 224Mi for the whole pod, the budget is 32Mi", budget(apps, "shared") == 32, str(budget(apps, "shared")))
    world.ok("with the default limit, it is 80Mi", budget(apps, "resized") == 80)
    patch = {"spec": {"initContainers": [{"name": "sidelock", "resources": {"limits": {"memory": "68Mi"}}}]}}
    apps.kubectl("patch", "pod", "resized", "--subresource=resize", "--patch", json.dumps(patch))
    world.eventually("after a resize to 68Mi, it is 40Mi", lambda: budget(apps, "resized") == 40)
    world.ok("the sidecar has not restarted", container_status(apps.get("pod", "resized"), "sidelock")["restartCount"] == 0)


def idle(world):
    """The probes run inside the sidecar's control group, so they count against its request."""
    world.usual_release()
    world.apps.create(idle_pod("idle"))
    pod = world.apps.wait_ready("idle")
    wait_for("the sidecar is connected", lambda: request(world.apps, "idle", "GET", "/v1/locks/any")[0] == 200)
    before = world.machines.cpu_seconds(pod, "sidelock")
    # A measurement, so there is no event to wait for.
    time.sleep(IDLE_SECONDS)
    millicores = (world.machines.cpu_seconds(pod, "sidelock") - before) / IDLE_SECONDS * 1000
    print(f"        an idle sidecar with its probes uses {millicores:.2f}m")
    world.ok("an idle sidecar with its probes uses less than its request of 10m", millicores < 10)
