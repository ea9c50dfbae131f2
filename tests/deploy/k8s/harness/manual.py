"""Reads the commands that the manual gives to operators, and runs them."""

import os
import re

from harness.commands import Failed, attempt
from harness.images import REGISTRY, ROOT

PROCEDURES = ROOT / "docs/operate/kubernetes.md"
MONITORING = ROOT / "docs/operate/monitoring.md"
CHART_README = ROOT / "helm/sidelock/README.md"


def readme_command(pattern):
    """The first command on the page about Kubernetes, or else in the chart's README, that begins so, with its continuation lines."""
    found = re.search(rf"^ *({pattern}(?:.*[\\|]\n)*.*)", PROCEDURES.read_text() + CHART_README.read_text(), re.MULTILINE)
    if not found:
        raise Failed(f"the manual has no command like {pattern!r}")
    return found[1].replace("YOUR-REGISTRY", REGISTRY)


def shell(script, checkout, **variables):
    """Runs commands in a folder that has `helm/sidelock`. Returns their output."""
    done = attempt("bash", "-euo", "pipefail", "-c", script, cwd=checkout, env=os.environ | variables)
    if done.returncode != 0:
        raise Failed(f"{script.strip()}\n{done.stdout[-2000:]}{done.stderr[-2000:]}")
    return done.stdout


class Manual:
    """The `sh` blocks of the page about Kubernetes. `unused` has (section, number) of those that have not run."""

    def __init__(self, checkout):
        self.checkout, self.blocks = checkout, {}
        for section in re.split(r"^###? ", PROCEDURES.read_text(), flags=re.MULTILINE)[1:]:
            for number, block in enumerate(re.findall(r"```sh\n(.*?)```", section, re.DOTALL)):
                self.blocks[section.partition("\n")[0], number] = block
        self.unused = set(self.blocks)

    def run(self, section, containing, **variables):
        """Runs the one block of the section that contains this text."""
        found = [key for key, block in self.blocks.items() if key[0] == section and containing in block]
        if len(found) != 1:
            raise Failed(f"the section {section!r} has {len(found)} blocks with {containing!r}")
        self.unused.discard(found[0])
        return shell(self.blocks[found[0]], self.checkout, **variables)
