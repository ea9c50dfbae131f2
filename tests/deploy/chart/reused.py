"""Renders the chart as `helm upgrade --reuse-values` does: with the values of a released chart in place of its own defaults."""

import os
import shutil
import subprocess

from helm import CHART, NAMESPACE, PROFILES, RELEASE, ROOT

RELEASES = os.path.join(ROOT, "tests", "compat", "releases")
# Values that no released chart has. The other keys of their sections stay absent.
NEW_VALUES = "restore.from=backups,tls.source=keeper,mesh.ambient=true,ownNamespace=true"


def chart_with_values_of(commit, work):
    """A copy of the chart with the values files of this commit."""
    chart = shutil.copytree(CHART, os.path.join(work, f"reused-{commit}"))
    for name in ["values.yaml", *(file for files in PROFILES.values() for file in files)]:
        with open(os.path.join(chart, name), "wb") as file:
            file.write(subprocess.check_output(["git", "show", f"{commit}:helm/sidelock/{name}"], cwd=ROOT, timeout=180))
    return chart


def check(world):
    commits = sorted(entry.name for entry in os.scandir(RELEASES) if entry.is_dir())
    world.report.ok("there are released charts", len(commits) >= 3, str(commits))
    for commit in commits:
        chart = chart_with_values_of(commit, world.work)
        variants = {profile: [f"--values={chart}/{file}" for file in files] for profile, files in PROFILES.items()}
        variants["with new values"] = ["--set", NEW_VALUES]
        for name, arguments in variants.items():
            # Unlike `helm template`, this also renders the notes.
            done = world.helm.run("install", RELEASE, chart, "--namespace", NAMESPACE, "--dry-run=client", *arguments)
            _, found, manifests = done.stdout.partition("HOOKS:")
            world.report.ok(f"{commit}, {name}: the chart renders", done.returncode == 0 and found, done.stderr)
            images = {line.split(":", 1)[1].strip() for line in manifests.splitlines() if line.lstrip().startswith("image: ")}
            world.report.ok(f"{commit}, {name}: all pods have the same image", len(images) == 1, str(images))
