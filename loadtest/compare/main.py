#!/usr/bin/env python3
"""Runs ordinary apps on two versions of Sidelock, and marks each row that is clearly worse on the new one.

Exits with 1 if a row is worse, and with 2 if one could not be measured. See loadtest/compare/README.md.
"""

import argparse
import resource
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.dont_write_bytecode = True
sys.path.append(str(ROOT / "tests"))

import table  # noqa: E402
from builds import CHECKOUT, RELEASES, Build, run_tool  # noqa: E402
from measure import measure  # noqa: E402
from results import Result, worse_figures  # noqa: E402
from rows import Row, select_rows  # noqa: E402

ROUNDS = 3


def compare_row(row: Row, builds: dict[str, Build], logs: Path) -> tuple[Result, Result, set[str]]:
    """Repeats the row while it looks worse, in alternating order. Returns the last results, and the figures that stayed worse."""
    runs: dict[str, list[Result]] = {"old": [], "new": []}
    for number in range(1, ROUNDS + 1):
        for side in ("old", "new") if number % 2 else ("new", "old"):
            runs[side].append(measure(row, builds[side], logs / f"{side}-{number}"))
        if not (worse := worse_figures(runs["old"], runs["new"], row.expected_errors)):
            break
    old, new = runs["old"][-1], runs["new"][-1]
    if not old.done and not new.done:
        raise ValueError(f"the app has done no job on either version: see app-0.log in {logs}/new-1")
    return old, new, worse


def print_table(rows: list[Row], builds: dict[str, Build], logs: Path) -> int:
    """Returns the exit code."""
    worse_rows, failures, began = 0, [], time.monotonic()
    print(f"{builds['old'].name} → {builds['new'].name}\n\n{table.header()}", flush=True)
    for row in rows:
        try:
            old, new, worse = compare_row(row, builds, logs / row.name)
        except (AssertionError, OSError, ValueError) as error:
            failures.append(f"{row.name} was not measured: {error}")
            print(table.failure_line(row.name), flush=True)
            continue
        print(table.result_line(row.name, old, new, worse), flush=True)
        worse_rows += bool(worse)
        if not (worse or old.errors or new.errors):
            shutil.rmtree(logs / row.name)
    print("", *failures, f"{worse_rows} of {len(rows)} rows are worse, in {time.monotonic() - began:.0f} s", sep="\n")
    return 2 if failures else 1 if worse_rows else 0


def compare(rows: list[Row], builds: dict[str, Build]) -> int:
    (ROOT / "target/compare").mkdir(parents=True, exist_ok=True)
    logs = Path(tempfile.mkdtemp(prefix="run-", dir=ROOT / "target/compare"))
    try:
        return print_table(rows, builds, logs)
    finally:
        if any(logs.iterdir()):
            print(f"The logs of rows that were marked, had errors or did not finish are in {logs}")
        else:
            logs.rmdir()


def main() -> int:
    versions = [*RELEASES, CHECKOUT]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--old", choices=versions, default=versions[0], help="(default: %(default)s)")
    parser.add_argument("--new", choices=versions, default=CHECKOUT, help="(default: %(default)s, after `make build`)")
    parser.add_argument("rows", nargs="*", help="names of rows, apps or events (default: all)")
    options = parser.parse_args()
    try:
        rows = select_rows(" ".join(options.rows).replace(",", " ").split())
    except ValueError as error:
        parser.error(str(error))
    if CHECKOUT in (options.old, options.new) and not (ROOT / "bin/sidelock").exists():
        parser.error("bin/sidelock is missing: run `make build`")
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda received, _: sys.exit(128 + received))
    # Each port that a run has reserved keeps a file open.
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    with tempfile.TemporaryDirectory(prefix="sidelock-compare-") as folder:
        try:
            run_tool("scripts/setup", "compare")
            if any(row.has_page_open for row in rows):
                run_tool("scripts/setup", "ui")
            builds = {side: Build(getattr(options, side), {row.app for row in rows}, Path(folder, side)) for side in ("old", "new")}
        except subprocess.CalledProcessError as error:
            parser.exit(2, f"`{' '.join(map(str, error.cmd))}` has failed\n")
        return compare(rows, builds)


if __name__ == "__main__":
    sys.exit(main())
