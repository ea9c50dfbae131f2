"""Runs the commands of the runbooks."""

import glob
import os
import shlex
import subprocess
import textwrap

BOUND_SECONDS = 30


def blocks(folder):
    """Returns (file, text) of each `sh` and `promql` block, as commands. Blocks for other situations are marked `console` and left out."""
    found = []
    for path in sorted(glob.glob(os.path.join(folder, "*.md"))):
        with open(path) as file:
            block, kind = None, None
            for line in file:
                fence = line.strip()
                if block is None:
                    block, kind = [] if fence in ("```sh", "```promql") else None, fence
                elif fence == "```":
                    found.append((os.path.basename(path), textwrap.dedent("".join(block)).strip()))
                    block = None
                elif kind == "```promql":
                    block.append(f'promtool query instant "$PROMETHEUS_URL" {shlex.quote(line.strip())}\n')
                else:
                    block.append(line)
    return found


def attempt(block, environment):
    """Runs the block in bash. Returns None if it succeeds, otherwise the exit code and output."""
    done = subprocess.run(
        ["bash", "-euo", "pipefail", "-c", block], env=os.environ | environment, stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=BOUND_SECONDS,
    )
    return None if done.returncode == 0 else f"exit code {done.returncode}: {done.stdout.strip()}"
