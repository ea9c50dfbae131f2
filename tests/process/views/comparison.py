"""Collects the differences between a view and the record, by the statement that they contradict."""

import collections
from collections.abc import Collection

from pykit import Report
from record import Range

EXAMPLES_MAX = 6


class Comparison:
    def __init__(self) -> None:
        self._cases: collections.Counter[str] = collections.Counter()
        self._differences: dict[str, list[str]] = {}

    @property
    def agrees(self) -> bool:
        return not self._differences

    def holds(self, statement: str, subject: object, is_true: bool, detail: object) -> bool:
        self._cases[statement] += 1
        if not is_true:
            self._differences.setdefault(statement, []).append(f"{subject}: {detail}")
        return is_true

    def equal(self, statement: str, subject: object, shown: object, recorded: object) -> bool:
        return self.holds(statement, subject, shown == recorded, f"shows {shown}, but the apps saw {recorded}")

    def among(self, statement: str, subject: object, shown: object, recorded: Collection[object]) -> bool:
        return self.holds(statement, subject, shown in recorded, f"shows {shown}, but the apps saw {' or '.join(map(str, recorded))}")

    def within(self, statement: str, subject: object, shown: float | None, recorded: Range) -> bool:
        is_within = shown is not None and recorded.least <= shown <= recorded.most
        return self.holds(statement, subject, is_within, f"shows {shown}, but the apps saw {recorded.least:.3f} to {recorded.most:.3f}")

    def within_ms(self, statement: str, subject: object, shown_ms: float | None, recorded: Range) -> bool:
        return self.within(statement, subject, None if shown_ms is None else shown_ms / 1000, recorded)

    def report_to(self, report: Report) -> None:
        for statement, cases in self._cases.items():
            wrong = self._differences.get(statement, [])
            report.ok(f"{statement} ({cases - len(wrong)} of {cases})", not wrong, "\n          ".join(wrong[:EXAMPLES_MAX]))
