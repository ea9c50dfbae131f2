"""Which pods get no sidecar: because of their labels and namespace, and while no injector answers."""

import time

from harness.namespace import INJECT, Namespace
from harness.release import component
from parts.injection import RESTRICTED_SPEC, SHOP, labelled_pod, pod, sidecars

# The default of injector.timeoutSeconds, and a margin for slow machines.
TIMEOUT_SECONDS, MARGIN_SECONDS = 5, 4
SYSTEM, PUBLIC = Namespace("kube-system"), Namespace("kube-public")


def admitted(namespace, it):
    """Returns (the pod as the API server would store it, the warnings)."""
    return namespace.create(it, "--dry-run=server")


def selection(world):
    release, labelled, ok = world.usual_release(), world.apps, world.ok
    SHOP.ensure()
    for namespace, label, count in (
        (labelled, None, 1), (labelled, "true", 1), (labelled, "yes", 1), (labelled, "false", 0),
        (SHOP, None, 0), (SHOP, "false", 0), (SHOP, "yes", 0), (SYSTEM, "true", 0), (PUBLIC, "true", 0),
    ):
        made, warnings = admitted(namespace, pod("selected", {"metadata": {"labels": {INJECT: label} if label else {}}}))
        ok(f"in {namespace.name}, with the label {label}: {count or 'no'} sidecar", len(sidecars(made)) == count, str(made["spec"]["initContainers"]))
        if (namespace, label) == (labelled, "yes"):
            ok("kubectl shows a warning about an invalid label", any("neither" in line for line in warnings), str(warnings))
        if (namespace, label) == (SHOP, None):
            ok("a pod without the label is unchanged", "sidelock" not in str(made["spec"]) and "annotations" not in made["metadata"], str(made))
    ok("the injector's own pods have no sidecar", not any(map(sidecars, release.pods(component("injector")))))
    for namespace in (SYSTEM, release):
        namespace.kubectl("label", "namespace", namespace.name, f"{INJECT}=true")
        made, _ = admitted(namespace, pod("selected", {"spec": RESTRICTED_SPEC}))
        ok(f"a label on the namespace {namespace.name} changes nothing", not sidecars(made))
        namespace.kubectl("label", "namespace", namespace.name, f"{INJECT}-")


def starts_without_sidecar(at_least, at_most):
    """Whether a labelled pod is admitted unchanged, after so many seconds."""
    began = time.monotonic()
    made, _ = admitted(SHOP, labelled_pod("timed"))
    return not sidecars(made) and at_least <= time.monotonic() - began < at_most


def outage(world):
    release = world.usual_release()
    SHOP.ensure()
    injectors = release.pods(component("injector"))
    scale(release, 0)
    said = world.eventually("without injectors, a labelled pod is refused", lambda: SHOP.refusal(labelled_pod("refused")))
    world.ok("the error names the webhook", "pods.inject.sidelock.dev" in said, said)
    for what, namespace, it in (("without the label", SHOP, pod("plain")), ("in kube-system", SYSTEM, labelled_pod("system"))):
        world.ok(f"a pod {what} still starts", not sidecars(admitted(namespace, it)[0]))
    # As after a restart of all machines, the apps lose their pods while no injector runs.
    world.apps.start_contenders()
    world.apps.kubectl("delete", "pods", "--all", "--wait=false")
    world.eventually("the pods of a Deployment wait", lambda: "failed calling webhook" in world.apps.kubectl("events"))
    release.kubectl("label", "namespace", release.name, f"{INJECT}=true")
    scale(release, len(injectors))
    release.kubectl("label", "namespace", release.name, f"{INJECT}-")
    world.ok("the injectors start without an injector, and the apps come back with sidecars", all(map(sidecars, world.apps.contenders())))
    world.apps.wait_progress()
    check_ignored_outage(world, release)


def check_ignored_outage(world, release):
    release.upgrade({"injector": {"failurePolicy": "Ignore"}}, "--wait")
    injectors = release.pods(component("injector"))
    for injector in injectors:
        world.machines.signal(injector, "injector", "SIGSTOP")
    try:
        is_in_time = starts_without_sidecar(TIMEOUT_SECONDS, TIMEOUT_SECONDS + MARGIN_SECONDS)
        world.ok("the policy Ignore and frozen injectors: a pod starts without a sidecar, after the webhook's timeout", is_in_time)
    finally:
        for injector in injectors:
            world.machines.signal(injector, "injector", "SIGCONT")
    scale(release, 0)
    world.eventually("no injector: a pod starts without a sidecar, at once", lambda: starts_without_sidecar(0, TIMEOUT_SECONDS / 2))
    scale(release, len(injectors))
    release.upgrade({"injector": {"failurePolicy": "Fail"}}, "--wait")
    world.eventually("when the injectors are back, pods get sidecars again", world.is_injecting)


def scale(release, replicas):
    release.kubectl("scale", "deployment/sidelock-injector", f"--replicas={replicas}")
    release.wait_rollout("injector")
