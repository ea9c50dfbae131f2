"""Renders and lints the chart with a real Helm. Keeps what it has rendered."""

import fnmatch
import json
import os
import subprocess

import yaml

ROOT = os.path.abspath(os.path.join(os.path.dirname(__file__), "..", "..", ".."))
CHART = os.path.join(ROOT, "helm", "sidelock")
RELEASE, NAMESPACE = "sidelock", "locks"
PROFILES = {
    "default": [],
    "dev": ["values-dev.yaml"],
    "ha": ["values-ha.yaml"],
    "openshift": ["values-openshift.yaml"],
}
# Without a cluster, Helm creates the certificates itself only if there is no keeper.
HELM_CERTIFICATES = {"keeper": {"enabled": False}, "tokens": {"source": "configMap", "configMap": "keys"}}
# The default Kubernetes version for rendering.
KUBE_VERSION = "1.33.0"
BOUND_SECONDS = 60
# libyaml is faster, but PyYAML may lack it.
LOADER = getattr(yaml, "CSafeLoader", yaml.SafeLoader)


class RenderError(Exception):
    """Helm failed. The text is its error message."""


class UniqueKeysLoader(LOADER):
    """Refuses a repeated key, as kustomize does."""

    def construct_mapping(self, node, deep=False):
        mapping = super().construct_mapping(node, deep)
        if len(mapping) != len(node.value):
            raise RenderError(f"a key is repeated in {[key.value for key, _ in node.value]}")
        return mapping


class Helm:
    """A Helm with its own empty home directory."""

    def __init__(self, binary, work):
        self.binary, self.work, self.kept, self.count = binary, work, {}, 0
        homes = {f"HELM_{kind}_HOME": os.path.join(work, kind.lower()) for kind in ("CACHE", "CONFIG", "DATA")}
        # No cluster, unless a check provides one.
        self.environment = os.environ | homes | {"KUBECONFIG": os.path.join(work, "no-kubeconfig")}

    def run(self, *arguments, environment=None):
        return subprocess.run(
            [self.binary, *arguments], env=environment or self.environment, stdin=subprocess.DEVNULL,
            capture_output=True, text=True, timeout=BOUND_SECONDS,
        )

    def version(self):
        return "helm " + self.run("version", "--short").stdout.strip()

    def arguments(self, profile, values):
        """Helm's arguments for a profile and additional values."""
        arguments = [part for file in PROFILES[profile] for part in ("--values", os.path.join(CHART, file))]
        if values:
            self.count += 1
            path = os.path.join(self.work, f"values-{self.count}.yaml")
            with open(path, "w") as file:
                yaml.safe_dump(values, file)
            arguments += ["--values", path]
        return arguments

    def text(self, profile="default", values=None, release=RELEASE, namespace=NAMESPACE, more=(), environment=None, chart=CHART):
        """Renders the chart as text."""
        done = self.run(
            "template", release, chart, "--namespace", namespace, *self.arguments(profile, values), *more, environment=environment
        )
        if done.returncode != 0:
            raise RenderError(done.stderr.strip())
        return done.stdout

    def objects(self, profile="default", values=None, **where):
        """Renders the chart as a list of objects."""
        key = json.dumps([profile, values, where], sort_keys=True, default=str)
        if key not in self.kept:
            text = self.text(profile, values, more=("--kube-version", KUBE_VERSION), **where)
            self.kept[key] = [document for document in yaml.load_all(text, UniqueKeysLoader) if document]
        return self.kept[key]

    def notes(self, profile="default", values=None):
        """The text that Helm prints after an installation."""
        done = self.run(
            "install", RELEASE, CHART, "--namespace", NAMESPACE, "--dry-run=client",
            *self.arguments(profile, values),
        )
        if done.returncode != 0:
            raise RenderError(done.stderr.strip())
        _, _, notes = done.stdout.partition("NOTES:\n")
        return notes

    def lint(self, report):
        """Runs `helm lint --strict` with every profile."""
        for profile in PROFILES:
            done = self.run("lint", CHART, "--strict", "--namespace", NAMESPACE, *self.arguments(profile, None))
            report.ok(f"strict, {profile}", done.returncode == 0, done.stdout + done.stderr)


def find(objects, kind, name):
    """Returns the object of this kind and name, or None. `*` in the name stands for any text, such as a hash."""
    for it in objects:
        if it["kind"] == kind and fnmatch.fnmatchcase(it["metadata"]["name"], name):
            return it
    return None


def pod_templates(objects):
    """Yields (name, pod spec, pod metadata) of every pod and workload."""
    for it in objects:
        name = f"{it['kind']}/{it['metadata']['name']}"
        if it["kind"] == "Pod":
            yield name, it["spec"], it["metadata"]
        elif it["kind"] in ("Deployment", "StatefulSet", "Job", "DaemonSet", "CronJob"):
            spec = it["spec"]["jobTemplate"]["spec"] if it["kind"] == "CronJob" else it["spec"]
            template = spec["template"]
            yield name, template["spec"], template["metadata"]
