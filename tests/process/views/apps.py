"""Runs a program of programs/ as a service, and copies what it reports into the record.

A program reads one order a line: `claim`, `release` or `hang-up`. It prints the fields of record.Claim as it learns them.
"""

import json
import subprocess
import threading
from pathlib import Path

from pykit import ROOT, Sidecar, clean_environment, run
from record import Claim

PROGRAMS = Path(__file__).parent / "programs"


def bundle(name: str, directory: str) -> list[str]:
    """Returns the command for a program in JavaScript or TypeScript."""
    file = f"{directory}/{Path(name).stem}.mjs"
    run("esbuild", PROGRAMS / name, "--bundle", "--platform=node", "--format=esm", f"--outfile={file}")
    return ["node", file]


class App:
    def __init__(self, service: str, sidecar: Sidecar, command: list[str]) -> None:
        self.service, self.sidecar = service, sidecar
        self._claims: dict[str, Claim] = {}
        env = clean_environment(OTEL_SERVICE_NAME=service, SIDELOCK_URL=sidecar.url, PYTHONPATH=f"{ROOT}/clients/python")
        self._process = subprocess.Popen(command, env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self._input_guard = threading.Lock()
        threading.Thread(target=self._copy_events, daemon=True).start()

    def order(self, action: str, claim: Claim) -> None:
        self._claims[claim.owner] = claim
        order = {name: getattr(claim, name) for name in ("owner", "lock", "trace_id", "is_sampled", "fields")}
        with self._input_guard:
            print(json.dumps(order | {"do": action}), file=self._process.stdin, flush=True)

    def _copy_events(self) -> None:
        for event in map(json.loads, self._process.stdout or ()):
            vars(self._claims[event["owner"]]).update(event)

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()
