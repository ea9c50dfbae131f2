"""The keeper's rights and cost, and what an operator sees when its hook fails."""

import json
import time

from harness.commands import as_list, run
from harness.manual import readme_command, shell
from harness.release import CORE, component

IDLE_SECONDS, IDLE_MILLICORES_MAX = 30, 10
# Verb, resource, name.
ALLOWED = (
    ("watch", "statefulsets.apps", CORE), ("patch", "statefulsets.apps", CORE), ("watch", "pods", ""), ("delete", "pods", f"{CORE}-0"),
    ("delete", "persistentvolumeclaims", f"data-{CORE}-1"), ("patch", "configmaps", "sidelock-tokens"), ("patch", "pods", f"{CORE}-0"),
)
DENIED = (
    ("create", "pods/exec", f"{CORE}-0"), ("get", "pods/exec", f"{CORE}-0"), ("create", "pods", ""), ("delete", "pods", "another"),
    ("patch", "pods", "another"), ("delete", "statefulsets.apps", CORE), ("delete", "persistentvolumeclaims", f"data-{CORE}-0"),
    ("delete", "persistentvolumeclaims", "sidelock-backups"), ("patch", "configmaps", "sidelock-rules"),
    ("get", "secrets", f"{CORE}-tls"), ("get", "secrets", "sidelock-ca"), ("list", "secrets", ""), ("create", "secrets", ""),
)


def review(namespace, verb, kind, name):
    resource, _, subresource = kind.partition("/")
    resource, _, group = resource.partition(".")
    attributes = {"namespace": namespace, "verb": verb, "group": group, "resource": resource, "subresource": subresource, "name": name}
    spec = {"user": f"system:serviceaccount:{namespace}:sidelock-keeper", "resourceAttributes": attributes}
    return {"apiVersion": "authorization.k8s.io/v1", "kind": "SubjectAccessReview", "spec": spec}


def rights(world):
    release, questions = world.usual_release(), ALLOWED + DENIED
    reviews = as_list(review(release.name, *it) for it in questions)
    answers = run("kubectl", "create", "--filename=-", "--output=jsonpath={.status.allowed} ", stdin=reviews).split()
    for question, answer in zip(questions, answers, strict=True):
        is_allowed = question in ALLOWED
        world.ok(f"the keeper {'may' if is_allowed else 'may not'} {' '.join(question).strip()}", json.loads(answer) == is_allowed)


def idle(world):
    release = world.usual_release()
    world.eventually("the cluster is healthy", release.is_healthy)
    (keeper,) = release.pods(component("keeper"))
    before = world.machines.cpu_seconds(keeper, "keeper")
    # A measurement, so there is no event to wait for.
    time.sleep(IDLE_SECONDS)
    millicores = (world.machines.cpu_seconds(keeper, "keeper") - before) / IDLE_SECONDS * 1000
    print(f"        the idle keeper uses {millicores:.2f}m")
    world.ok(f"the idle keeper uses less than {IDLE_MILLICORES_MAX}m", millicores < IDLE_MILLICORES_MAX)


def failed_hook(world):
    """Two of three nodes are down, so the hook cannot remove any. Without a quorum, holders lose their locks."""
    release = world.usual_release()
    with world.contended("shrink without a quorum", may_lose=lambda _: True), world.machines.unmountable(*release.volume_names(1, 2)):
        release.delete_nodes(1, 2)
        done = release.attempt_upgrade({"core": {"replicas": 1}, "keeper": {"shrinkSeconds": 30}})
        world.ok("the upgrade fails, and Helm names the hook", done.returncode != 0 and "sidelock-hook" in done.stderr, done.stdout + done.stderr)
        log = shell(readme_command("kubectl -n sidelock logs job/sidelock-hook"), world.checkout)
        cause = log.strip().rpartition("\n")[2]
        world.ok("the last line of the hook's log has the cause", "lead" in cause or "quorum" in cause, log)
        world.ok("the StatefulSet is unchanged", release.get("statefulset", CORE)["spec"]["replicas"] == 3)
    world.eventually("the cluster recovers with all nodes", release.is_healthy)
    world.ok("no volume is deleted", set(release.volumes()) == {0, 1, 2})
    release.upgrade({}, "--wait")
    world.ok("the next upgrade starts from the values before", release.is_healthy())
