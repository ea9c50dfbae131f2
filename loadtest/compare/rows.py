"""The rows of the table: each app in apps/, with each event that its first comment lists."""

import re
from dataclasses import dataclass
from pathlib import Path

from events import EVENTS

APPS = Path(__file__).resolve().parent / "apps"
DEFAULTS = {"pods": "1", "seconds": "6", "events": "none", "expected": "", "page": "closed"}


@dataclass(frozen=True)
class Row:
    app: Path
    event: str
    pods: int
    seconds: int
    expected_errors: tuple[str, ...]
    has_page_open: bool

    @property
    def name(self) -> str:
        return self.app.stem if self.event == "none" else f"{self.app.stem}+{self.event}"


def _stated_settings(source: str) -> dict[str, str]:
    """The lines `name: value` of the comments before the imports. A lower-case word counts even if it is unknown, to find typos."""
    head = re.split(r"(?m)^(?:import \w|from \S+ import |package \w+$)", source)[0]
    lines = (line.strip('\t #/"') for line in head.splitlines())
    found = (re.fullmatch(rf"([a-z]+(?=: )|(?i:{'|'.join(DEFAULTS)})):(.*)", line) for line in lines)
    return {it[1].lower(): it[2].replace(",", " ").strip() for it in found if it}


def rows_of(app: Path) -> list[Row]:
    settings = DEFAULTS | _stated_settings(app.read_text(encoding="utf-8-sig"))
    events, pods, seconds, page = settings["events"].split(), settings["pods"], settings["seconds"], settings["page"]
    for kind, used, known in (("setting", settings, DEFAULTS), ("event", events, EVENTS), ("state of the page", [page], ["open", "closed"])):
        if unknown := sorted(set(used) - set(known)):
            raise ValueError(f"{app.name}: unknown {kind} {unknown[0]!r}; choose from {', '.join(known)}")
    if not events:
        raise ValueError(f"{app.name}: events needs at least one of {', '.join(EVENTS)}")
    if not all(it.isdecimal() and int(it) for it in (pods, seconds)):
        raise ValueError(f"{app.name}: pods and seconds must be whole numbers above 0")
    return [Row(app, event, int(pods), int(seconds), tuple(settings["expected"].split()), page == "open") for event in events]


def select_rows(names: list[str]) -> list[Row]:
    """A name is that of a row, an app or an event. No names select all rows."""
    rows = [row for app in sorted([*APPS.glob("*.py"), *APPS.glob("*.go")]) for row in rows_of(app)]
    names_of = {row: {row.app.stem, row.event, f"{row.app.stem}+{row.event}"} for row in rows}
    if unknown := sorted(set(names).difference(*names_of.values())):
        raise ValueError(f"no row, app or event is called {unknown[0]!r}; the rows are {', '.join(row.name for row in rows)}")
    return [row for row in rows if not names or names_of[row] & set(names)]
