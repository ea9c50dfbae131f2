"""Defines the resource types of other operators, so that the API server accepts the chart's objects.

The definitions accept all fields. tests/deploy/chart checks the fields.
"""

# API groups of other operators whose types the chart uses.
GROUPS = {"cert-manager.io", "monitoring.coreos.com"}


def definition(group, version, kind):
    plural = f"{kind.lower()}s"
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    return {
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": f"{plural}.{group}"},
        "spec": {
            "group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural, "singular": kind.lower()},
            "versions": [{"name": version, "served": True, "storage": True, "schema": schema}],
        },
    }


def teach(kubectl, objects):
    """Defines the missing types, and waits until the API server knows them."""
    wanted = {(*it["apiVersion"].partition("/")[::2], it["kind"]) for it in objects}
    made = [definition(*it) for it in sorted(wanted) if it[0] in GROUPS]
    if made:
        kubectl.apply(made)
        kubectl("wait", "--for=condition=Established", "--timeout=30s", *(f"crd/{it['metadata']['name']}" for it in made))
