"""Finds the program `sidelock` that this package has installed."""

from importlib.metadata import distributions
from pathlib import Path

__all__ = ["binary_path"]


def binary_path() -> str:
    """Returns the program's absolute path, whatever PATH is. Raises FileNotFoundError if the program is gone."""
    site = Path(__file__).parent.parent
    # `pip install --target` moves the program here after it has recorded another path.
    candidates = [site / "bin/sidelock"]
    for package in distributions(name="sidelock-server", path=[str(site)]):
        candidates += [site / file for file in package.files or [] if file.name == "sidelock"]
    for path in candidates:
        if path.is_file():
            return str(path.resolve())
    raise FileNotFoundError(f"the program of the package sidelock-server in {site} is missing: reinstall its wheel")
