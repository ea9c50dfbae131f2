"""Checks that the rendered objects fit together: names, references, selectors, quorums."""

import math
import re

import yaml

import golden
from helm import NAMESPACE, PROFILES, find, pod_templates
from schemas import VARIANTS

QUORUMS = {1: 1, 3: 2, 5: 3, 7: 4, 9: 5}
CLUSTER_WIDE = {"MutatingWebhookConfiguration", "ClusterRole", "ClusterRoleBinding"}
# Beginnings of the names under which meshes register their webhooks. Revisions, namespaces and releases follow.
MESHES = ("consul", "istio-revision-tag-", "istio-sidecar-injector", "kuma-", "linkerd-proxy-injector-webhook-config")
# Secrets and config maps that cert-manager or the keeper creates.
MADE = {profile: {"sidelock-core-tls", "sidelock-injector-tls", "sidelock-tokens"} for profile in PROFILES} | {"dev": set()}


def references(spec):
    """Names of the secrets and config maps that a pod uses."""
    for volume in spec.get("volumes", []):
        if "secret" in volume:
            yield volume["secret"]["secretName"]
        if "configMap" in volume:
            yield volume["configMap"]["name"]
    for container in [*spec.get("initContainers", []), *spec["containers"]]:
        for variable in container.get("env", []):
            source = variable.get("valueFrom", {})
            for kind in ("configMapKeyRef", "secretKeyRef"):
                if kind in source:
                    yield source[kind]["name"]


def within(selector, labels):
    return all(labels.get(key) == value for key, value in selector.items())


def check_profile(report, profile, objects):
    """Checks names, namespaces and references in one profile."""
    ids = [(it["apiVersion"], it["kind"], it["metadata"]["name"]) for it in objects]
    report.ok(f"{profile}: no object is rendered twice", len(ids) == len(set(ids)), str([it for it in ids if ids.count(it) > 1]))
    wrong = [it["metadata"]["name"] for it in objects if it["kind"] not in CLUSTER_WIDE and it["metadata"].get("namespace") != NAMESPACE]
    report.ok(f"{profile}: every object has its namespace", not wrong, str(wrong))
    bare = [it["metadata"]["name"] for it in objects if not {"app.kubernetes.io/name", "app.kubernetes.io/instance", "app.kubernetes.io/component", "helm.sh/chart"} <= set(it["metadata"].get("labels", {}))]
    report.ok(f"{profile}: every object has the standard labels", not bare, str(bare))
    there = {it["metadata"]["name"] for it in objects if it["kind"] in ("Secret", "ConfigMap")} | MADE[profile]
    accounts = {it["metadata"]["name"] for it in objects if it["kind"] == "ServiceAccount"}
    pods = list(pod_templates(objects))
    lost = {name for _, spec, _ in pods for name in references(spec)} - there
    report.ok(f"{profile}: every secret and config map of a pod exists", not lost, str(lost))
    strangers = {spec["serviceAccountName"] for _, spec, _ in pods} - accounts
    report.ok(f"{profile}: every pod's service account exists", not strangers, str(strangers))
    unanswered = [
        it["metadata"]["name"] for it in objects if it["kind"] == "Service"
        and not any(within(it["spec"]["selector"], metadata["labels"]) for _, _, metadata in pods)
    ]
    report.ok(f"{profile}: every service selects pods", not unanswered, str(unanswered))
    unnamed = [
        f"{it['metadata']['name']}:{port['targetPort']}" for it in objects if it["kind"] == "Service" for port in it["spec"]["ports"]
        for _, spec, metadata in pods if within(it["spec"]["selector"], metadata["labels"])
        if port["targetPort"] not in [named["name"] for container in spec["containers"] for named in container.get("ports", [])]
    ]
    report.ok(f"{profile}: every service uses ports of its pods", not unnamed, str(unnamed))
    alone = [
        it["metadata"]["name"] for it in objects if it["kind"] in ("PodDisruptionBudget", "NetworkPolicy")
        and len({
            metadata["labels"]["app.kubernetes.io/component"] for _, _, metadata in pods
            if within((it["spec"].get("selector") or it["spec"]["podSelector"])["matchLabels"], metadata["labels"])
        }) != 1
    ]
    report.ok(f"{profile}: every disruption budget and network policy selects one kind of pod", not alone, str(alone))
    covered = {
        name for name, _, metadata in pods for it in objects
        if it["kind"] == "NetworkPolicy" and within(it["spec"]["podSelector"]["matchLabels"], metadata["labels"])
    }
    if profile != "dev":
        report.ok(f"{profile}: every pod has a network policy", covered == {name for name, _, _ in pods}, str(covered))


def quorums(world):
    """Checks disruption budget, peers and node lists for every size of the cluster."""
    for replicas, quorum in QUORUMS.items():
        objects = world.helm.objects("default", {"core": {"replicas": replicas}})
        budget = find(objects, "PodDisruptionBudget", "sidelock-core")
        least = budget and math.ceil(replicas * int(budget["spec"]["minAvailable"].removesuffix("%")) / 100)
        world.report.ok(f"of {replicas} nodes, evictions leave {quorum}", least == quorum, f"minAvailable is {least}")
        world.report.ok(f"of {replicas} nodes, only one part can be a quorum", 2 * quorum > replicas and 2 * (quorum - 1) <= replicas)
        files = find(objects, "ConfigMap", "sidelock-nodes")["data"]
        peers = [line for line in files["sidelock-core-0.yaml"].splitlines() if line.strip().startswith("- ")]
        numbers = [int(re.search(r"(\d+)=sidelock-core-(\d+)\.", line)[1]) for line in peers]
        world.report.ok(f"{replicas} nodes list each other as peers", numbers == list(range(1, replicas + 1)), str(peers))
        joiners = [name for name, text in files.items() if text.startswith("join:")]
        world.report.ok(f"nodes above {replicas} join", len(joiners) == 9 - replicas and len(files) == 9, str(joiners))
        injector = find(objects, "Deployment", "sidelock-injector")["spec"]["template"]["spec"]["containers"][0]
        core_list = next(it for it in injector["args"] if it.startswith("--core="))
        world.report.ok(f"sidecars know all {replicas} nodes", core_list.count(":5626") == replicas, core_list)


def callers(world):
    """Checks that the nodes' network policy admits exactly the chart's pods that call port 5627."""
    objects = world.helm.objects("default", VARIANTS["full"])
    policy = find(objects, "NetworkPolicy", "sidelock-core")["spec"]
    rules = [rule for rule in policy["ingress"] if {"port": 5627, "protocol": "TCP"} in rule["ports"]]
    selectors = [peer["podSelector"]["matchLabels"] for rule in rules for peer in rule["from"] if set(peer) == {"podSelector"}]
    pods = list(pod_templates(objects))
    admitted = {name for name, _, metadata in pods if any(within(selector, metadata["labels"]) for selector in selectors)}
    calling = {name for name, spec, _ in pods if spec["containers"][0]["args"][0] in ("core", "keeper", "backup", "drill")}
    world.report.ok("nodes, keeper and jobs may call the nodes, and no other pod", calling and admitted == calling, str(admitted ^ calling))
    world.report.ok("the hook's policy cuts off nobody", find(objects, "NetworkPolicy", "sidelock-hook-nodes")["spec"] == policy)


def long_names(world):
    """Checks that names have at most 63 characters with the longest release name."""
    objects = world.helm.objects("default", VARIANTS["full"], release="a-release-with-a-name-as-long-as-helm-allows-it-truly")
    for it in objects:
        if it["kind"] == "StatefulSet":
            pod = it["metadata"]["name"] + "-8"
            world.report.ok("the longest pod name leaves room for the revision's hash", len(pod) + 11 <= 63, pod)
    longest = max((it["metadata"]["name"] for it in objects if it["kind"] not in CLUSTER_WIDE), key=len)
    world.report.ok("no name is longer than 63 characters", len(longest) <= 63, longest)
    label = max((str(value) for it in objects for value in it["metadata"]["labels"].values()), key=len)
    world.report.ok("no label is longer than 63 characters", len(label) <= 63, label)


def before_meshes(world):
    """Checks that the injector is called before meshes. API servers call webhooks in the order of their names, and a mesh
    reads the list of excluded ports only once."""
    for release in ("sidelock", "a", "zz-locks"):
        objects = world.helm.objects(release=release)
        names = [it["metadata"]["name"] for it in objects if it["kind"] == "MutatingWebhookConfiguration"]
        world.report.ok(f"release {release}: the injector is called before meshes", len(names) == 1 and names[0] < min(MESHES), str(names))


def unnecessary_restarts(world):
    """Checks that the pod templates stay the same where a change would restart pods for nothing."""
    templates = [
        find(world.helm.objects("default", {"core": {"replicas": replicas}}), "StatefulSet", "sidelock-core")["spec"]["template"]
        for replicas in (1, 3, 5)
    ]
    dated = [name for name, _, metadata in pod_templates(world.helm.objects()) if not name.startswith("Pod/") and "helm.sh/chart" in metadata["labels"]]
    world.report.ok("a new chart with the same image restarts no pod", not dated, str(dated))
    world.report.ok("changing the number of nodes restarts no node", templates[0] == templates[1] == templates[2])
    restoring = find(world.helm.objects("default", {"restore": {"from": "backups"}}), "StatefulSet", "sidelock-core")
    world.report.ok("setting restore.from restarts no node", restoring["spec"]["template"] == templates[1])


def included_files(world):
    """Checks that the files of the chart are rendered unchanged, because other tests check the files."""
    files, objects = dict(golden.files()), world.helm.objects("ha")
    groups, alerts = find(objects, "PrometheusRule", "sidelock")["spec"]["groups"], yaml.safe_load(files["rules.yaml"])["groups"]
    # The chart adds a group with the schedules.
    world.report.ok("the alerts are unchanged", groups[:-1] == alerts and groups[-1]["name"] == "sidelock-schedules")
    dashboard = find(objects, "ConfigMap", "sidelock-dashboards")["data"]["sidelock.json"]
    world.report.ok("the dashboard is unchanged", dashboard.strip() == files["dashboard.json"].strip())


def monitors_per_namespace(world):
    objects = world.helm.objects("openshift", {"monitoring": {"podMonitor": {"namespaces": ["shop", "bank"]}}})
    for kind in ("PodMonitor", "PrometheusRule"):
        found = sorted(it["metadata"]["namespace"] for it in objects if it["kind"] == kind)
        world.report.ok(f"on OpenShift, each namespace has its own {kind}", found == ["bank", NAMESPACE, "shop"], str(found))


def check(world):
    monitors_per_namespace(world)
    included_files(world)
    for profile in PROFILES:
        check_profile(world.report, profile, world.helm.objects(profile))
    quorums(world)
    callers(world)
    long_names(world)
    before_meshes(world)
    unnecessary_restarts(world)
