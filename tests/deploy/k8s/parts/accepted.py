"""The API server validates the objects of every profile, in a namespace with the restricted standard. Nothing runs."""

from pathlib import Path

import platform_values
import yaml
from harness.commands import as_list, merged, run
from harness.namespace import RESTRICTED, Namespace
from helm import KUBE_VERSION, LOADER, PROFILES, Helm, find

# The chart uses types of these operators. tests/deploy/chart checks their fields.
OPERATORS = {"cert-manager.io", "monitoring.coreos.com"}
# Values that the chart passes on, by a part of the error. kubectl finds unknown fields with the API server's schema.
INVALID_VALUES = {
    'unknown field "limit"': {"core": {"resources": {"limit": {"cpu": 1}}}},
    "memorie": {"core": {"resources": {"limits": {"memorie": "1Gi"}}}},
    'unknown field "keys"': {"core": {"tolerations": [{"keys": "a"}]}},
    'unknown field "from"': {"core": {"env": [{"name": "A", "value": "b", "from": "c"}]}},
    "expected string": {"core": {"env": [{"name": "A", "value": 1}]}},
    "must specify a peer": {"networkPolicy": {"operators": [{}]}},
    "cidr": {"networkPolicy": {"sidecars": [{"ipBlock": {"cidr": "10.0.0.1"}}]}},
}


def check(world):
    namespace, helm = Namespace("validation").ensure(RESTRICTED), Helm("helm", world.new_folder())
    profiles = {name: helm.objects(name, namespace=namespace.name) for name in PROFILES}
    profiles["kustomized"] = kustomized(world, helm, namespace)
    everything = [it for objects in profiles.values() for it in objects]
    types = {(*it["apiVersion"].partition("/")[::2], it["kind"]) for it in everything}
    definitions = as_list(definition(*it) for it in sorted(types) if it[0] in OPERATORS)
    run("kubectl", "apply", "--filename=-", stdin=definitions)
    run("kubectl", "wait", "--for=condition=Established", "--timeout=120s", "--filename=-", stdin=definitions)
    # A pod needs its service account, and a dry run creates none.
    namespace.ensure(RESTRICTED, {it["metadata"]["name"] for it in everything if it["kind"] == "ServiceAccount"})
    refuses_invalid_objects(world, namespace, next(it for it in everything if it["kind"] == "Deployment"))
    refuses_invalid_values(world, helm, namespace)
    for name, objects in profiles.items():
        done = dry_run(namespace, objects)
        is_whole = done.returncode == 0 and len(done.stdout.splitlines()) == len(objects)
        world.ok(f"{name}: the API server accepts all objects without a warning", is_whole and not done.stderr, done.stderr or done.stdout)
    run("kubectl", "delete", "--filename=-", "--wait=false", stdin=definitions)
    run("kubectl", "delete", "namespace", namespace.name, "--wait=false")


def kustomized(world, helm, namespace):
    """The objects after kustomize has added a label to them and to their selectors."""
    folder = Path(world.new_folder())
    text = helm.text("default", platform_values.VALUES, namespace=namespace.name, more=("--kube-version", KUBE_VERSION))
    (folder / "chart.yaml").write_text(text)
    (folder / "kustomization.yaml").write_text("resources: [chart.yaml]\nlabels: [{pairs: {stage: canary}, includeSelectors: true}]\n")
    objects = list(yaml.load_all(run("kubectl", "kustomize", folder), LOADER))
    policy = find(objects, "NetworkPolicy", "sidelock-core")["spec"]
    outsiders = [peer for rule in policy["ingress"] for peer in rule["from"] if "namespaceSelector" in peer]
    world.ok("kustomize changes the network policy", "canary" in str(policy), str(policy))
    world.ok("callers in other namespaces do not need kustomize's label", outsiders and "canary" not in str(outsiders), str(outsiders))
    return objects


def refuses_invalid_values(world, helm, namespace):
    for words, values in INVALID_VALUES.items():
        objects = helm.objects("default", values, namespace=namespace.name)
        done = dry_run(namespace, [find(objects, "StatefulSet" if "core" in values else "NetworkPolicy", "sidelock-core")])
        world.ok(f"Kubernetes refuses {values}", done.returncode != 0 and words in done.stderr, done.stderr)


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
