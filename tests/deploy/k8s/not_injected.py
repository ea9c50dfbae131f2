"""Checks which pods get no sidecar: those without a label, those that opt out, and those of ignored namespaces.

A namespace with the label comes first, because it shows that the webhook works.
"""

from controllers import account, make_namespace
from helm import NAMESPACE
from injection import LABEL, SHOP, merged, pod, sidecars

ASKING = "asking"


def check(world):
    kubectl, ok = world.kubectl, world.report.ok
    make_namespace(kubectl, ASKING, world.control_plane.certificates.ca, {LABEL: "true"})
    kubectl.apply([account("cart", namespace) for namespace in (ASKING, "kube-system", "kube-public")])

    def made(name, namespace, labels):
        return kubectl.create(merged(pod(name), {"metadata": {"namespace": namespace, "labels": labels}}))

    for name, namespace, labels, count in (
        ("silent", ASKING, {}, 1), ("both", ASKING, {LABEL: "true"}, 1), ("odd", ASKING, {LABEL: "yes"}, 1), ("unwilling", ASKING, {LABEL: "false"}, 0),
        ("silent", SHOP, {}, 0), ("unwilling", SHOP, {LABEL: "false"}, 0), ("odd", SHOP, {LABEL: "yes"}, 0),
        ("asking", "kube-system", {LABEL: "true"}, 0), ("asking", "kube-public", {LABEL: "true"}, 0),
    ):
        it, warnings = made(name, namespace, labels)
        says = f"label {labels[LABEL]!r}" if labels else "no label"
        ok(f"in {namespace}, {says}: {count or 'no'} sidecar", len(sidecars(it)) == count, str(it["spec"].get("initContainers")))
        if (name, namespace) == ("odd", ASKING):
            ok("kubectl shows a warning about an invalid label", any("neither" in line for line in warnings), str(warnings))
        if (name, namespace) == ("silent", SHOP):
            ok("a pod without the label is unchanged", "sidelock" not in str(it["spec"]) and "annotations" not in it["metadata"], str(it))
    injector = kubectl.get("pod", "sidelock-injector-1", "--namespace", NAMESPACE)
    ok("the injector's own pods have no sidecar", not sidecars(injector))
    for namespace in ("kube-system", NAMESPACE):
        kubectl("label", "namespace", namespace, f"{LABEL}=true")
    it, _ = made("silent", "kube-system", {})
    ok("a label on kube-system changes nothing", not sidecars(it))
    ok("a label on the release's own namespace changes nothing", not sidecars(restricted(kubectl)))
    for namespace in ("kube-system", NAMESPACE):
        kubectl("label", "namespace", namespace, f"{LABEL}-")


def restricted(kubectl):
    """Creates a pod that complies with the restricted standard of the release's namespace."""
    security = {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}
    spec = {
        "securityContext": {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}},
        "containers": [{"name": "app", "image": "a:1", "securityContext": security}],
    }
    made, _ = kubectl.create({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "own", "namespace": NAMESPACE}, "spec": spec})
    return made
