"""Reads the list of releases."""

from pathlib import Path


def commits_by_version() -> dict[str, str]:
    """The full commit of each release, newest first."""
    lines = (Path(__file__).resolve().parents[1] / "compat/releases.txt").read_text().splitlines()
    return dict(line.split() for line in lines if line[:1].isdigit())


def released_commits() -> list[str]:
    """The short commit of each release, oldest first. Its recorded files have this name."""
    return [commit[:7] for commit in reversed(commits_by_version().values())]
