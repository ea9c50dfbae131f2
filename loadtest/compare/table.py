"""Formats results as a Markdown table. Each cell has the old figure and the new one."""

from results import PERCENTILES, Result

VIEWS = ("contention", "history")
WIDTHS = {"row": 29, "jobs done": 13, "median ms": 15, "p99 ms": 15, "contention": 10, "history": 9, "worse": 20, "errors": 6}


def _line(*cells: str) -> str:
    return "| " + " | ".join(cell.ljust(width) for cell, width in zip(cells, WIDTHS.values(), strict=True)) + " |"


def header() -> str:
    return _line(*WIDTHS) + "\n" + _line(*("-" * width for width in WIDTHS.values()))


def _figures(result: Result) -> list[str]:
    times = ["-" if ms is None else f"{ms:,.{1 if ms < 100 else 0}f}" for ms in map(result.acquire_ms.get, PERCENTILES)]
    views = [{None: "-", True: "yes", False: "no"}[result.views.get(view)] for view in VIEWS]
    return [f"{result.done:,}", *times, *views]


def result_line(name: str, old: Result, new: Result, worse: set[str]) -> str:
    figures = ["" if before == after == "-" else f"{before} → {after}" for before, after in zip(_figures(old), _figures(new), strict=True)]
    errors = [f"{code} {old.errors[code]:,} → {new.errors[code]:,}" for code in sorted(old.errors | new.errors)]
    return _line(name, *figures, f"**{', '.join(sorted(worse))}**" if worse else "", ", ".join(errors))


def failure_line(name: str) -> str:
    return _line(name, *[""] * (len(WIDTHS) - 3), "**not measured**", "")
