"""Checks that binary, changelog, chart and client packages state the version of Cargo.toml.

    python3 tests/compat/version.py PATH_OF_SIDELOCK

The Go modules, the server's packages and the image have no version in the checkout: scripts/packaging/* read Cargo.toml.
"""

import re
import subprocess
import sys
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PLACES = [
    ("CHANGELOG.md", r"^## (\S+)"),
    ("helm/sidelock/Chart.yaml", r'^version: "?([^"\s]+)'),
    ("helm/sidelock/Chart.yaml", r'^appVersion: "?([^"\s]+)'),
    ("openapi/sidelock.json", r'^    "version": "(.*)"'),
    ("clients/README.md", r"sidelock-client:([^`]+)`"),
    ("clients/java/README.md", r"<version>(.*)</version>"),
    ("clients/java/pom.xml", r"<revision>(.*)</revision>"),
    ("clients/python/pyproject.toml", r'^version = "(.*)"'),
    ("clients/rust/Cargo.toml", r'^version = "0\.0\.0\+(.*)"'),
    ("clients/typescript/package.json", r'"version": "(.*)"'),
]


def stated_versions(binary):
    yield "sidelock --version", subprocess.check_output([binary, "--version"], text=True, timeout=180).split()[1]
    for name, pattern in PLACES:
        found = re.search(pattern, (ROOT / name).read_text(), re.MULTILINE)
        yield name, found[1] if found else "no version"


def main():
    expected = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    stated = list(stated_versions(sys.argv[1]))
    wrong = [f"{place} states {version}, not {expected}" for place, version in stated if version != expected]
    print(*wrong, f"{len(stated) - len(wrong)} passed, {len(wrong)} failed, of the places that state the version", sep="\n")
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main())
