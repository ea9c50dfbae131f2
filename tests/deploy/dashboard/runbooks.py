"""Runs the commands of the runbooks."""

import glob
import os
import subprocess
import textwrap

BOUND_SECONDS = 30


def blocks(folder):
    """Returns (file, text) of each `sh` block. Blocks for other situations are marked `console` and left out."""
    found = []
    for path in sorted(glob.glob(os.path.join(folder, "*.md"))):
        with open(path) as file:
            block = None
            for line in file:
                fence = line.strip()
                if block is None:
                    block = [] if fence == "```sh" else None
                elif fence == "```":
                    found.append((os.path.basename(path), textwrap.dedent("".join(block)).strip()))
                    block = None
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
