"""Renders the chart as a dependency of a parent chart."""

import re
import shutil
import tempfile
from pathlib import Path
from typing import Any

import yaml

from helm import CHART, Helm, find


def render(helm: Helm, dependencies: list[dict[str, Any]], values: dict[str, Any]) -> list[dict[str, Any]]:
    parent = Path(tempfile.mkdtemp(dir=helm.work))
    shutil.copytree(CHART, parent / "charts/sidelock")
    dependencies = [{"name": "sidelock", "version": "*"} | it for it in dependencies]
    (parent / "Chart.yaml").write_text(yaml.safe_dump({"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": dependencies}))
    return helm.objects("default", values, release="shop", chart=parent)


def check(world: Any) -> None:
    helm, ok = world.helm, world.report.ok
    optional = [{"condition": "sidelock.enabled", "tags": ["locks"]}]
    enabled = render(helm, optional, {"global": {"environment": "prod"}, "sidelock": {"enabled": True}})
    ok("global values and a condition change nothing", enabled == helm.objects(release="shop"))
    ok("the condition turns the chart off", render(helm, optional, {"sidelock": {"enabled": False}}) == [])
    ok("a tag turns the chart off", render(helm, optional, {"tags": {"locks": False}}) == [])

    aliases = {"locks": "shop-locks", "lockService": "shop-lockservice", "eu_locks": "shop-eu-locks", "ownName": "mine"}
    objects = render(helm, [{"alias": it} for it in aliases], {"ownName": {"fullnameOverride": "mine"}})
    names = [(it["kind"], it["metadata"]["name"]) for it in objects]
    ok("aliases give valid names", all(re.fullmatch(r"[a-z0-9.-]+", name) for _, name in names), str(names))
    ok("aliases give distinct names", len(set(names)) == len(aliases) * len(enabled), str(names))
    for alias, name in aliases.items():
        selector = find(objects, "StatefulSet", f"{name}-core")["spec"]["selector"]["matchLabels"]
        # Installed releases have this selector, and Kubernetes refuses to change it.
        expected = {"app.kubernetes.io/name": alias, "app.kubernetes.io/instance": "shop", "app.kubernetes.io/component": "core"}
        ok(f"the selector has the alias {alias} unchanged", selector == expected, str(selector))
