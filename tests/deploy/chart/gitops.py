"""Checks what Argo CD and `helm template | kubectl apply` need: they render without a cluster, again and again."""

from helm import PROFILES

BEFORE = {"policies": [{"prefix": "a/"}], "fleet": {"name": "eu", "join": "a:5627"}, "backup": {"enabled": True}, "restore": {"from": "backups"}}
CHANGES = {
    "another image": {"image": {"tag": "9.0.0"}},
    "more nodes": {"core": {"replicas": 5}},
    "more labels": {"labels": {"team": "platform"}},
    "a longer time limit": {"keeper": {"shrinkSeconds": 200}},
    "larger volumes": {"core": {"persistence": {"size": "16Gi", "initialSize": "8Gi"}}},
    "other policies": {"policies": [{"prefix": "b/"}]},
    "another backup": {"restore": {"from": "backups/monday.backup"}},
}


def immutable_parts(objects):
    """What Kubernetes refuses to change, by kind and name."""
    parts = {}
    for it in objects:
        key = it["kind"], it["metadata"]["name"]
        if it["kind"] in ("Job", "Pod"):
            parts[key] = it["spec"]
        elif it["kind"] in ("StatefulSet", "Deployment"):
            parts[key] = it["spec"]["selector"], it["spec"].get("volumeClaimTemplates")
    return parts


def jobs_of(objects, component):
    return {it["metadata"]["name"] for it in objects if it["kind"] == "Job" and it["metadata"]["labels"]["app.kubernetes.io/component"] == component}


def repeated_rendering(world):
    # The dev profile has no keeper, so Helm creates the webhook's certificate.
    variants = {profile: (profile, None) for profile in PROFILES if profile != "dev"}
    variants["dev with the keeper"] = "dev", {"keeper": {"enabled": True}}
    variants["tls.source=keeper, with all jobs"] = "default", BEFORE | {"tls": {"source": "keeper"}}
    for name, (profile, values) in variants.items():
        one, two = world.helm.text(profile, values), world.helm.text(profile, values)
        world.report.ok(f"{name}: two renderings are equal", one == two)
        world.report.ok(f"{name}: no secret and no CA is rendered", "\nkind: Secret\n" not in one and "caBundle:" not in one)


def changed_values(world):
    before = world.helm.objects("default", BEFORE)
    old = immutable_parts(before)
    for name, change in CHANGES.items():
        new = immutable_parts(world.helm.objects("default", BEFORE | change))
        refused = [key for key in old.keys() & new.keys() if old[key] != new[key]]
        world.report.ok(f"with {name}, nothing immutable changes", len(old) == len(new) > 0 and not refused, str(refused))
    after = world.helm.objects("default", BEFORE | CHANGES["other policies"])
    world.report.ok("other policies are set by a new job", len(jobs_of(before, "policies") | jobs_of(after, "policies")) == 2)


def visible_changes(world):
    """Argo CD leaves hooks out of its comparison, and syncs only an application that differs."""
    def compared(values):
        return [it for it in world.helm.objects("default", values) if "helm.sh/hook" not in (it["metadata"].get("annotations") or {})]

    before = compared(BEFORE)
    for name, change in {"other policies": CHANGES["other policies"], "another fleet.join": {"fleet": {"name": "eu", "join": "b:5627"}}}.items():
        world.report.ok(f"with {name}, an object changes that is no hook", compared(BEFORE | change) != before)


def kept_objects(world):
    """Argo CD ignores Helm's annotation when it prunes."""
    values = {"core": {"persistence": {"enabled": True}}}
    kinds = set()
    for profile in PROFILES:
        for it in world.helm.objects(profile, values):
            annotations = it["metadata"].get("annotations") or {}
            if annotations.get("helm.sh/resource-policy") == "keep":
                kinds.add(it["kind"])
                options = [annotations.get(f"argocd.argoproj.io/{name}-options") for name in ("sync", "compare")]
                world.report.ok(f"{profile}: Argo CD keeps {it['kind']}/{it['metadata']['name']}, as Helm does",
                                options == ["Prune=false,Delete=false", "IgnoreExtraneous"], str(options))
    world.report.ok("the backups and both kinds of CA are kept", kinds == {"PersistentVolumeClaim", "Secret", "Certificate"}, str(kinds))


def check(world):
    kept_objects(world)
    visible_changes(world)
    repeated_rendering(world)
    changed_values(world)
