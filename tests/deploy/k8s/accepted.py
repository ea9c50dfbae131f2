"""Creates the objects of every profile in a real API server, and their pods in a namespace with the restricted standard."""

import crds
from controllers import make_namespace, pods_of
from helm import PROFILES
from kubectl import Refused, merged

RESTRICTED = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn", "audit")}


def check(world):
    refuses_invalid_objects(world)
    for profile in PROFILES:
        accepts(world, profile)


def webhooks(objects):
    """The chart's webhook configuration, as an argument for kubectl. It is deleted again, so that it affects no other test."""
    return [f"{it['kind'].lower()}/{it['metadata']['name']}" for it in objects if it["kind"] == "MutatingWebhookConfiguration"]


def refuses_invalid_objects(world):
    """Checks that this API server refuses invalid objects. Otherwise the checks below would prove nothing."""
    make_namespace(world.kubectl, "invalid", world.control_plane.certificates.ca, RESTRICTED)
    good = next(it for it in pods_of(world.helm.objects("default", namespace="invalid")) if "injector" in it["metadata"]["name"])
    good["spec"]["serviceAccountName"] = "default"
    wrongs = {
        "an unknown field": ("prots", merged(good, {"spec": {"prots": []}})),
        "a pod with hostNetwork": ("restricted", merged(good, {"spec": {"hostNetwork": True}})),
        "a wrong name of a label": ("Invalid", merged(good, {"metadata": {"labels": {"a/b/c": "d"}}})),
    }
    for what, (word, pod) in wrongs.items():
        try:
            world.kubectl.create(pod)
            said = "it was accepted"
        except Refused as refused:
            said = str(refused)
        world.report.ok(f"the API server refuses {what}", word in said, said)


def accepts(world, profile):
    kubectl, ok, namespace = world.kubectl, world.report.ok, f"try-{profile}"
    objects = world.helm.objects(profile, namespace=namespace)
    make_namespace(kubectl, namespace, world.control_plane.certificates.ca, RESTRICTED)
    crds.teach(kubectl, objects)
    # Pods need an existing service account, and a dry run creates none.
    kubectl.apply([it for it in objects if it["kind"] == "ServiceAccount"])
    for how, arguments in (("a dry run", ["--dry-run=server"]), ("the API server", [])):
        done = kubectl.tried("apply", "--validate=strict", "--filename=-", *arguments, objects=objects)
        lines = [it for it in done.stdout.splitlines() if it.split()[1] in ("created", "unchanged")]
        whole = done.returncode == 0 and len(lines) == len(objects) and not done.stderr
        ok(f"{profile}: {how} accepts all {len(objects)} objects without a warning", whole, done.stderr or done.stdout)
    kubectl("delete", *webhooks(objects))
    for pod in pods_of(objects):
        try:
            _, warnings = kubectl.create(pod)
        except Refused as refused:
            warnings = [str(refused)]
        ok(f"{profile}: {pod['metadata']['name']} complies with the restricted standard", not warnings, "\n".join(warnings))
