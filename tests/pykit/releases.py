"""Reads the list of releases."""

from pathlib import Path


def released_commits() -> list[str]:
    """The short commit of each release, oldest first. Its recorded files have this name."""
    lines = (Path(__file__).resolve().parents[1] / "compat/releases.txt").read_text().splitlines()
    return [line.split()[1][:7] for line in reversed(lines) if line[:1].isdigit()]
