"""Compares the table of meshes in the chart's README with what the chart renders and what a real injector adds to a pod."""

import os
import re

import injected
from helm import ROOT, find, pod_templates

PAGE = os.path.join(ROOT, "helm", "sidelock", "README.md")
MESH_KEY = re.compile(r"istio|linkerd|kuma")
SETTING = re.compile(r"(?:(label|annotation) )?`([\w./-]+): (\w+)`")
ALL_PODS = {"policies": [{"prefix": "a/"}], "fleet": {"name": "eu", "join": "a:5627"}, "restore": {"from": "backups"}}
COMPONENTS = {"core", "injector", "keeper", "hook", "policies", "fleet", "backup", "drill", "restore", "test"}


def rows():
    """Yields the cells of each row: mesh and mode, the chart's pods, pods with a sidecar, how far it is tested."""
    with open(PAGE) as file:
        section = file.read().split("\n## Service meshes\n")[1].split("\n## ")[0]
    lines = [line for line in section.splitlines() if line.startswith("|")]
    for line in lines[2:]:
        yield line.strip().strip("|").split("|")


def documented(cells):
    """{(label or annotation, key): value} of these cells."""
    return {(kind or "annotation", key): value for cell in cells for kind, key, value in SETTING.findall(cell)}


def mesh_settings(metadata):
    return {
        (kind, key): value for kind in ("label", "annotation") for key, value in metadata.get(f"{kind}s", {}).items() if MESH_KEY.search(key)
    }


def check_pods(report, how, objects, expected):
    """`expected` returns the settings of a component."""
    pods = [(metadata["labels"]["app.kubernetes.io/component"], metadata) for _, _, metadata in pod_templates(objects)]
    wrong = {component: mesh_settings(metadata) for component, metadata in pods if mesh_settings(metadata) != expected(component)}
    report.ok(f"{how}: every kind of pod is checked", {component for component, _ in pods} == COMPONENTS)
    report.ok(f"{how}: the chart's pods have the settings of the table, and no others", not wrong, str(wrong))


def admitted_ports(objects):
    policy = find(objects, "NetworkPolicy", "sidelock-core")
    return {port["port"] for rule in policy["spec"]["ingress"] for port in rule["ports"]}


def check(world):
    table = list(rows())
    (ambient_row,) = [row for row in table if "`mesh.ambient: true`" in row[0]]
    default = documented(row[1] for row in table if row is not ambient_row)
    ambient = default | documented([ambient_row[1]])

    outside = world.helm.objects("ha", ALL_PODS)
    inside = world.helm.objects("ha", ALL_PODS | {"mesh": {"ambient": True}})
    check_pods(world.report, "by default", outside, lambda _: default)
    check_pods(world.report, "in ambient mode", inside, lambda component: default if component == "injector" else ambient)
    opened, listed = admitted_ports(inside) - admitted_ports(outside), set(map(int, re.findall(r"port (\d+)", ambient_row[1])))
    world.report.ok("ambient mode opens the port of the table", opened and opened == listed, f"{opened}, not {listed}")

    if not world.sidelock:
        world.report.ignore("pods of a real injector", "needs --sidelock")
        return
    added = mesh_settings({"annotations": injected.patch_with(world, "meshes", {})["/metadata/annotations"]})
    wanted = documented(row[2] for row in table)
    world.report.ok("the injector adds the annotations of the table, and no others", wanted and added == wanted, str(added))
