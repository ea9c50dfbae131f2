"""Uninstalls the chart with Helm, and checks which objects remain."""

from helm import NAMESPACE, RELEASE
from injection import labelled_pod, sidecars
from installed import helm

KINDS = [
    "configmaps", "deployments", "mutatingwebhookconfigurations", "networkpolicies", "poddisruptionbudgets", "rolebindings", "roles", "secrets",
    "serviceaccounts", "services", "statefulsets",
]
# Not part of the release: the keeper's token keys, and the objects of hooks, which Helm deletes only when it runs the hooks.
BESIDE = {"sidelock-tokens", "sidelock-hook", "sidelock-test"}


def check(world):
    kubectl, ok = world.kubectl, world.report.ok
    done = helm(world, "uninstall")
    ok("Helm uninstalls the chart", done.returncode == 0, done.stdout + done.stderr)
    left = kubectl("get", ",".join(KINDS), "--namespace", NAMESPACE, "--selector", f"app.kubernetes.io/instance={RELEASE}", "--output=name").split()
    ok("all other objects of the release are deleted", {it.partition("/")[2] for it in left} <= BESIDE, str(left))
    made, warnings = kubectl.create(labelled_pod("after"))
    ok("labelled pods start without a sidecar", not sidecars(made) and not warnings, str(warnings))
