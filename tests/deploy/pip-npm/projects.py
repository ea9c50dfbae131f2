"""A new user's project: a folder outside the checkout, with the example of "Test your code" and the files of dist/."""

import os
import platform
import re
import shutil
import sys
from abc import ABC, abstractmethod
from pathlib import Path

from pykit import ROOT, run

CACHE = Path(os.environ.get("SIDELOCK_CACHE") or Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "sidelock"))


def documented_command(start: str) -> str:
    """The manual's command, for this machine's architecture."""
    manual = re.findall(rf"^{start} .*", (ROOT / "docs/operate/install.md").read_text(), re.MULTILINE)
    assert len(manual) == 1, manual
    command: str = manual[0]
    return command.replace("x86_64", "aarch64").replace("x64", "arm64") if platform.machine() == "aarch64" else command


class Project(ABC):
    """Its commands get an empty environment, in which PATH has only `tools`: no cargo, no compiler and no `sidelock`."""

    language: str
    tools: tuple[str, ...]
    program: str  # where the package manager puts `sidelock`
    three_passed: str  # what the test runner prints

    def __init__(self, work: Path, dist: Path) -> None:
        self.folder = work / "my shop"
        shutil.copytree(ROOT / "clients" / self.language / "examples/testing", self.folder, ignore=shutil.ignore_patterns("__pycache__"))
        (self.folder / "dist").symlink_to(dist)
        (work / "tools").mkdir()
        for tool in self.tools:
            (work / "tools" / tool).symlink_to(shutil.which(tool) or sys.exit(f"{tool} is not installed"))
        # No sidecar is at this address, so a client that misses the fixture's server fails.
        self.env = {"PATH": str(work / "tools"), "HOME": str(work), "TMPDIR": str(work), "SIDELOCK_URL": f"unix:{work}/absent"}

    def shell(self, command: str, code: int = 0) -> str:
        done = run("/bin/sh", "-ec", f'cd "$0"; {command}', self.folder, env=self.env, code=code)
        return f"{done.stdout}{done.stderr}"

    @abstractmethod
    def install(self) -> None:
        """Runs the manual's command, without a registry."""

    @abstractmethod
    def test(self, code: int = 0) -> str:
        """Runs the example's tests, without the package manager's folder on PATH."""

    @abstractmethod
    def remove_server(self) -> None: ...


class PythonProject(Project):
    language, tools, program, three_passed = "python", ("sh", "uname"), ".venv/bin/sidelock", "3 passed"

    def pip(self, command: str) -> None:
        """Uses the pip of another venv, because installing one takes seconds."""
        self.shell(f'PIP_NO_INDEX=1 PIP_PYTHON=.venv/bin/python "{CACHE}"/venv-wheel/bin/{command}')

    def install(self) -> None:
        run(sys.executable, "-m", "venv", "--without-pip", self.folder / ".venv")
        self.pip(documented_command("pip install"))

    def test(self, code: int = 0) -> str:
        [pytest] = CACHE.glob("venv-client-tests/lib/*/site-packages")
        return self.shell(f'PYTHONPATH="{pytest}" .venv/bin/python -m pytest', code)

    def remove_server(self) -> None:
        self.pip("pip uninstall --yes sidelock-server")


class TypeScriptProject(Project):
    language, tools, program, three_passed = "typescript", ("sh", "node", "npm"), "node_modules/.bin/sidelock", " pass 3\n"

    def install(self) -> None:
        (self.folder / "package.json").write_text('{ "type": "module" }')
        self.shell(f"{documented_command('npm install')} --offline --ignore-scripts --no-audit")

    def test(self, code: int = 0) -> str:
        tsx = CACHE / "guide/node_modules/tsx/dist/loader.mjs"
        return self.shell(f'node --import "{tsx}" --test --test-reporter=tap shop.test.ts', code)

    def remove_server(self) -> None:
        [package] = self.folder.glob("node_modules/sidelock-server-*")
        self.shell(f"npm uninstall --offline --no-audit {package.name}")
