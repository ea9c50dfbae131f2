"""What the apps saw in one run, and when that is clearly worse than in another."""

import math
from collections import Counter
from collections.abc import Collection
from dataclasses import dataclass, field

DONE, UNFINISHED = "done", "unfinished"
# For each percentile of the acquire: its share of the jobs, and the factor and milliseconds by which it may grow.
PERCENTILES = {"median": (0.5, 1.25, 1), "p99": (0.99, 2, 20)}


@dataclass
class JobRecord:
    """Times are seconds since the start of the apps."""

    lock: str | None
    began: float
    acquired: float | None = None
    ended: float | None = None
    outcome: str = UNFINISHED


def parse_jobs(log: str) -> list[JobRecord]:
    """Each line has a job's number, the time, and one of `begin LOCK`, `acquired -` and `end OUTCOME`."""
    jobs: dict[str, JobRecord] = {}
    for line in log.splitlines():
        match line.split(maxsplit=3):
            case [number, second, "begin", lock]:
                jobs[number] = JobRecord(None if lock == "-" else lock, float(second))
            case [number, second, "acquired", _]:
                jobs[number].acquired = float(second)
            case [number, second, "end", outcome]:
                jobs[number].ended, jobs[number].outcome = float(second), outcome
            case _:
                raise ValueError(f"an app may print only to stderr, but its stdout has {line!r}")
    return list(jobs.values())


@dataclass
class Result:
    done: int
    errors: Counter[str] = field(default_factory=Counter)
    acquire_ms: dict[str, float] = field(default_factory=dict)  # by percentile; empty if no job got its lock
    views: dict[str, bool] = field(default_factory=dict)  # whether each showed the longest wait; empty if no wait was long


def summarize(jobs: list[JobRecord]) -> Result:
    outcomes = Counter(job.outcome for job in jobs)
    times = sorted(1000 * (job.acquired - job.began) for job in jobs if job.acquired is not None)
    percentiles = {name: times[math.ceil(share * len(times)) - 1] for name, (share, _, _) in PERCENTILES.items() if times}
    return Result(outcomes.pop(DONE, 0), outcomes, percentiles)


def worse_figures(old_runs: list[Result], new_runs: list[Result], expected_errors: Collection[str] = ()) -> set[str]:
    """The figures in which every new run is clearly worse than every old one."""
    return set.intersection(*(_worse_figures(old, new) for old in old_runs for new in new_runs)) - set(expected_errors)


def _worse_figures(old: Result, new: Result) -> set[str]:
    worse = {code for code, count in new.errors.items() if count > 1.5 * old.errors[code]}
    worse |= {view for view, was_shown in new.views.items() if old.views.get(view) and not was_shown}
    if new.done < 0.9 * old.done:
        worse.add(DONE)
    # A job that no longer fails may wait for longer than all those that succeeded before.
    has_mended_failures = min(new.done - old.done, old.errors.total() - new.errors.total()) > 0.01 * old.done
    if old.acquire_ms and new.acquire_ms and not has_mended_failures:
        worse |= {name for name, (_, factor, ms) in PERCENTILES.items() if new.acquire_ms[name] > factor * old.acquire_ms[name] + ms}
    return worse
