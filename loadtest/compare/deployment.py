"""Three nodes across zones and some pods, with the settings of the Helm chart."""

import contextlib
import subprocess
from pathlib import Path

from builds import CACHE, Build
from pykit import Failed, Process, SlowDisks, clean_environment, read_line  # type: ignore[import-not-found]
from pykit.production import Credentials, ProductionCluster  # type: ignore[import-not-found]

ONE_WAY_MS = 1
SYNC_MS = 2
OPEN_FILES = 1024
# The servers derive these from the chart's memory limits.
MEMORY_SETTINGS = {"SIDELOCK_TABLE_QUOTA": "256Mi", "SIDELOCK_MEMORY_BUDGET": "80Mi"}


class Deployment:
    """`stack` ends all processes. Their logs stay in `folder`."""

    def __init__(self, stack: contextlib.ExitStack, build: Build, pods: int, folder: Path) -> None:
        self._stack, self._build, self._folder = stack, build, folder
        self.apps: list[Process] = []
        self.killed_app: Process | None = None
        self.cluster = stack.enter_context(ProductionCluster(
            build.sidelock, folder, Credentials(build.sidelock, f"{folder}/tls"), env=clean_environment(**MEMORY_SETTINGS),
            route=lambda address: self._start_tool("the relay", build.relay, address, str(ONE_WAY_MS))))
        disks = SlowDisks(self.cluster)
        disks.delay_syncs(SYNC_MS)
        self.cluster.start()
        self.cluster.wait_for_leader().wait_for_table_version()
        for number in range(pods):
            self.cluster.add_pod(f"pod-{number}", serves_redis=True)
        self.cluster.start()
        if not all(disks.delayed_syncs()):
            raise Failed("the syncs of a node are not delayed")

    def open_page(self) -> None:
        script = str(Path(__file__).with_name("open_page.py"))
        self._start_tool("the browser", f"{CACHE}/venv-ui/bin/python", "-B", script, f"{self.cluster.sidecars[-1].url}/ui")

    def start_apps(self, source: Path, start: float, seconds: int) -> None:
        """Each pod runs the app from the Unix time `start` on."""
        for number, sidecar in enumerate(self.cluster.sidecars):
            environment = clean_environment(
                **self._build.environment, SIDELOCK_URL=sidecar.url, REDIS_URL=f"redis://{sidecar.redis}",
                COMPARE_POD=str(number), COMPARE_START=str(start), COMPARE_SECONDS=str(seconds))
            app = Process(f"app {number}", self._build.command(source), self._folder / f"app-{number}.log", environment)
            app.launcher, app.output = ["prlimit", f"--nofile={OPEN_FILES}"], self._folder / f"jobs-{number}.log"
            self._stack.callback(app.kill)
            self.apps.append(app)
            app.start()

    def kill_first_pod(self) -> None:
        """As when its machine fails: neither process sees the end of the other."""
        self.killed_app = self.apps[0]
        with self.killed_app.frozen():
            self.cluster.sidecars[0].kill()
            self.killed_app.kill()

    def _start_tool(self, what: str, *command: str) -> str:
        """Starts a program that runs until its input ends, and returns its first line."""
        process = self._stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
        if not (line := read_line(what, process.stdout).strip()):
            raise Failed(f"{what} has not started")
        return str(line)
