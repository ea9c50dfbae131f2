"""Checks that the values of values-platform.yaml reach the objects."""

from pathlib import Path
from typing import Any

import yaml

from helm import find, pod_templates

VALUES = yaml.safe_load(Path(__file__).with_name("values-platform.yaml").read_text())
PREFERRED, REQUIRED = (f"{it}DuringSchedulingIgnoredDuringExecution" for it in ("preferred", "required"))


def check(world: Any) -> None:
    objects, given = world.helm.objects("default", VALUES), VALUES["core"]

    def equal(name: str, found: object, expected: object) -> None:
        world.report.ok(name, found == expected, f"{found!r}, not {expected!r}")

    pods = {}
    for name, spec, metadata in pod_templates(objects):
        pods[metadata["labels"]["app.kubernetes.io/component"]] = spec
        equal(f"{name} runs on Linux", spec["nodeSelector"]["kubernetes.io/os"], "linux")
        equal(f"{name} has the node affinity", spec["affinity"]["nodeAffinity"], given["affinity"]["nodeAffinity"])
        equal(f"{name} has both pull secrets", spec["imagePullSecrets"], [{"name": "one"}, {"name": "two"}])

    nodes = find(objects, "StatefulSet", "sidelock-core")["spec"]
    labels, selector = nodes["template"]["metadata"]["labels"], nodes["selector"]
    equal("labels do not change the selector", selector, find(world.helm.objects(), "StatefulSet", "sidelock-core")["spec"]["selector"])
    equal("labels do not take pods out of the selector", labels | selector["matchLabels"], labels)
    equal("common labels replace the chart's", {it["metadata"]["labels"]["app.kubernetes.io/part-of"] for it in objects}, {"shop"})
    equal("a pod's labels replace common ones", labels["team"], "locks")
    equal("a monitor's labels replace common ones", find(objects, "PodMonitor", "*")["metadata"]["labels"]["team"], "monitoring")

    core, injector = pods["core"], pods["injector"]
    equal("the nodes keep their own anti-affinity", [it["weight"] for it in core["affinity"]["podAntiAffinity"][PREFERRED]], [5, 100])
    equal("the injectors keep their own anti-affinity", set(injector["affinity"]["podAntiAffinity"]), {PREFERRED, REQUIRED})
    equal("jobs take only the node affinity", {*pods["backup"]["affinity"], *pods["restore"]["affinity"]}, {"nodeAffinity"})
    equal("spread constraints are passed on", core["topologySpreadConstraints"], [{"labelSelector": selector} | it for it in given["topologySpread"]])
    equal("the test pod has its placement", (pods["test"]["nodeSelector"]["pool"], pods["test"]["tolerations"]), ("tools", [{"operator": "Exists"}]))
    equal("variables are passed on", core["containers"][0]["env"][-2:], given["env"])
    equal("a node may request a fraction of a CPU", core["containers"][0]["resources"]["requests"]["cpu"], 0.5)
    [container] = injector["containers"]
    world.report.ok("a sidecar may request a fraction of a CPU", {"name": "SIDELOCK_SIDECAR_CPU_REQUEST", "value": "0.05"} in container["env"])
    world.report.ok("sidecars get both pull secrets", "--pull-secrets=one,two" in container["args"])
