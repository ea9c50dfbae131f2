"""Runs one row once, on a new deployment."""

import contextlib
import shutil
import time
from pathlib import Path

from builds import Build
from deployment import Deployment
from events import AT_SECOND, EVENTS
from results import UNFINISHED, Result, parse_jobs, summarize
from rows import Row
from views import POLL_SECONDS, Views

START_SECONDS = 0.7  # for the apps to load
OVERTIME_SECONDS = 30  # after the row's own time; then the apps count as hung


def measure(row: Row, build: Build, folder: Path) -> Result:
    with contextlib.ExitStack() as stack:
        stack.callback(_delete_data, folder)
        deployment = Deployment(stack, build, row.pods, folder)
        views = Views(deployment.cluster.sidecars[-1])
        if row.has_page_open:
            deployment.open_page()
        start = time.time() + START_SECONDS
        deployment.start_apps(row.app, start, row.seconds)
        time.sleep(max(0, start + AT_SECOND - time.time()))
        EVENTS[row.event](deployment)
        apps = [app for app in deployment.apps if app is not deployment.killed_app]
        while (second := time.time() - start) < row.seconds + OVERTIME_SECONDS and any(app.process.poll() is None for app in apps):
            views.poll_contention(second)
            time.sleep(POLL_SECONDS)

        exit_codes = [app.process.poll() for app in apps]
        for app in apps:
            app.kill()
        jobs = [job for app in deployment.apps for job in parse_jobs(app.output.read_text()) if app in apps or job.outcome != UNFINISHED]
        result = summarize(jobs)
        result.errors.update("app-hung" if code is None else "app-crashed" for code in exit_codes if code != 0)
        result.views = views.check(jobs, second)
        return result


def _delete_data(folder: Path) -> None:
    for data in folder.glob("data-*"):
        shutil.rmtree(data)
