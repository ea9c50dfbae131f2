"""Builds the server and the apps of a release or of the checkout."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

from pykit import ROOT  # type: ignore[import-not-found]  # main.py puts it on the path
from pykit.releases import commits_by_version  # type: ignore[import-not-found]

CACHE = Path(os.environ.get("SIDELOCK_CACHE") or Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "sidelock"))
CHECKOUT = "checkout"
# The two previous releases, newest first. Older ones may lack a flag or a function that is used here.
RELEASES: dict[str, str] = dict(list(commits_by_version().items())[:2])


def run_tool(*command: str | Path) -> None:
    subprocess.run(command, cwd=ROOT, check=True, stdout=sys.stderr)


class Build:
    """Has copies of the server and the packages in `folder`, so that a change of the checkout does not reach a run."""

    def __init__(self, name: str, apps: set[Path], folder: Path) -> None:
        self.name, self._folder, self.sidelock, self.relay = name, folder, str(folder / "sidelock"), str(folder / "relay")
        self.environment = {"PYTHONPATH": f"{folder}/clients/python", "PATH": f"{folder}:{os.environ['PATH']}"}
        folder.mkdir()
        self._copy_product()
        run_tool("rustc", "-O", "--edition=2024", "loadtest/compare/relay.rs", "-o", self.relay)
        run_tool(CACHE / "venv-redis/bin/python", "-m", "compileall", "-q", folder / "clients/python/sidelock")
        for app in apps:
            if app.suffix == ".go":
                module = shutil.copy(app.with_name("go.mod"), folder)
                run_tool("go", "mod", "edit", "-replace", f"sidelock.dev/go={folder}/clients/go", module)
                run_tool("go", "build", "-C", app.parent, "-modfile", module, "-o", folder / app.stem, app.name)

    def command(self, app: Path) -> list[str]:
        return [str(self._folder / app.stem)] if app.suffix == ".go" else [f"{CACHE}/venv-redis/bin/python", "-B", str(app)]

    def _copy_product(self) -> None:
        packages = ["clients/python/sidelock", "clients/go"]
        if self.name == CHECKOUT:
            run_tool("cp", "bin/sidelock", self.sidelock)
            run_tool("cp", "-r", "--parents", *packages, self._folder)
        else:
            commit, archive = RELEASES[self.name], self._folder / "clients.tar"
            run_tool("scripts/compat/upgrade", "--build", commit)
            run_tool("cp", CACHE / "releases" / commit / "sidelock", self.sidelock)
            run_tool("git", "archive", "--output", archive, commit, *packages)
            run_tool("tar", "-xf", archive, "-C", self._folder)
