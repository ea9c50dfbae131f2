"""The API server validates the objects of every profile, in a namespace with the restricted standard. Nothing runs."""

from harness.commands import as_list, merged, run
from harness.namespace import RESTRICTED, Namespace
from helm import PROFILES, Helm

# The chart uses types of these operators. tests/deploy/chart checks their fields.
OPERATORS = {"cert-manager.io", "monitoring.coreos.com"}


def check(world):
    namespace, helm = Namespace("validation").ensure(RESTRICTED), Helm("helm", world.new_folder())
    profiles = {name: helm.objects(name, namespace=namespace.name) for name in PROFILES}
    everything = [it for objects in profiles.values() for it in objects]
    types = {(*it["apiVersion"].partition("/")[::2], it["kind"]) for it in everything}
    definitions = as_list(definition(*it) for it in sorted(types) if it[0] in OPERATORS)
    run("kubectl", "apply", "--filename=-", stdin=definitions)
    run("kubectl", "wait", "--for=condition=Established", "--timeout=120s", "--filename=-", stdin=definitions)
    # A pod needs its service account, and a dry run creates none.
    namespace.ensure(RESTRICTED, {it["metadata"]["name"] for it in everything if it["kind"] == "ServiceAccount"})
    refuses_invalid_objects(world, namespace, next(it for it in everything if it["kind"] == "Deployment"))
    for name, objects in profiles.items():
        done = dry_run(namespace, objects)
        is_whole = done.returncode == 0 and len(done.stdout.splitlines()) == len(objects)
        world.ok(f"{name}: the API server accepts all objects without a warning", is_whole and not done.stderr, done.stderr or done.stdout)
    run("kubectl", "delete", "--filename=-", "--wait=false", stdin=definitions)
    run("kubectl", "delete", "namespace", namespace.name, "--wait=false")


def dry_run(namespace, objects):
    options = ("--server-side", "--force-conflicts", "--dry-run=server", "--validate=strict")
    return namespace.attempt("apply", *options, "--filename=-", stdin=as_list(objects))


def definition(group, version, kind):
    """A resource type that accepts all fields."""
    plural = f"{kind.lower()}s"
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    return {
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": f"{plural}.{group}"},
        "spec": {
            "group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural},
            "versions": [{"name": version, "served": True, "storage": True, "schema": schema}],
        },
    }


def refuses_invalid_objects(world, namespace, deployment):
    """Otherwise the other checks would prove nothing."""
    for what, word, change in (
        ("an unknown field", "prots", {"spec": {"prots": []}}),
        ("a workload with hostNetwork", "restricted", {"spec": {"template": {"spec": {"hostNetwork": True}}}}),
        ("a wrong name of a label", "Invalid", {"metadata": {"labels": {"a/b/c": "d"}}}),
    ):
        said = dry_run(namespace, [merged(deployment, change)]).stderr
        world.ok(f"the API server objects to {what}", word in said, said)
