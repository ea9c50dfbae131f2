"""Where each release has its client programs."""

import dataclasses
import re
import subprocess
from pathlib import Path

from pykit import released_commits

ROOT = Path(__file__).resolve().parents[3]
FENCES = {"python": "python", "go": "go", "java": "java", "typescript": "ts", "rust": "rust(?:,no_run)?"}
SOURCES_SINCE_DA611DC = {
    "python": ["tests/conformance.py", "examples/leader.py", "examples/pool.py"],
    "go": ["internal/conformance/*.go", "examples/*/main.go"],
    "java": ["client/src/test/java/dev/sidelock/Conformance.java", "examples/*.java"],
    "typescript": ["tests/conformance.ts", "examples/*.ts"],
    "rust": ["examples/*.rs"],
}


@dataclasses.dataclass
class Release:
    commit: str
    readme: str = "README.md"  # in clients/LANGUAGE
    sources: dict = dataclasses.field(default_factory=SOURCES_SINCE_DA611DC.copy)  # language -> patterns in clients/LANGUAGE
    # (file, old, new): only for the cases in CHANGELOG.md where two releases contradict each other, and for code that no app can have.
    edits: tuple = ()
    more_steps: tuple = ()  # for its drivers, after those of its scenario

    def is_in_history(self):
        return subprocess.run(["git", "cat-file", "-e", self.commit], cwd=ROOT, timeout=180, capture_output=True).returncode == 0

    def extract(self, tree):
        archive = subprocess.check_output(["git", "archive", self.commit, "clients", "demo", "docs/guide", "tests"], cwd=ROOT, timeout=180)
        subprocess.run(["tar", "-x", "-C", tree], input=archive, check=True, timeout=180)
        for name, old, new in self.edits:
            text = (tree / name).read_text()
            assert old in text, f"{name} does not contain {old}"
            (tree / name).write_text(text.replace(old, new))

    def programs(self, tree, language):
        """The source of each program, by name."""
        folder = tree / "clients" / language
        blocks = re.findall(rf"(?ms)^```{FENCES[language]}\n(.*?)^```$", (folder / self.readme).read_text())
        assert blocks, f"the README has no program in {language}"
        # In other languages, the later blocks are fragments.
        found = {f"readme{number}": text for number, text in enumerate(blocks if language == "python" else blocks[:1])}
        for pattern in self.sources[language]:
            paths = sorted(folder.glob(pattern))
            assert paths, f"nothing matches {folder / pattern}"
            found |= {name_of(path): path.read_text() for path in paths}
        return found


def name_of(path):
    """A program in Go is a folder. Its files other than main.go have names such as `conformance/blocks.go`."""
    if path.suffix != ".go":
        return path.stem.lower()
    return path.parent.name if path.stem == "main" else f"{path.parent.name}/{path.name}"


SPECIAL_CASES = [
    Release(
        "30decd0",
        readme="../README.md",
        sources={
            "python": ["conformance.py"],
            "go": ["conformance/main.go"],
            "java": ["dev/sidelock/Conformance.java"],
            "typescript": ["conformance.ts"],
            "rust": ["examples/*.rs"],
        },
        edits=(
            # The elements of Request.Locks are structs.
            ("clients/go/conformance/main.go", 'Want{"name": name}', "Want{Name: name}"),
            ("docs/guide/several-records.md", 'Want{{"name": source}, {"name": target}}', "Want{{Name: source}, {Name: target}}"),
            # Client::new has no argument.
            ("clients/README.md", "Client::new(None)", "Client::new()"),
            ("clients/rust/examples/conformance.rs", 'new(step["url"].as_str())', 'new().url(step["url"].as_str().unwrap_or(""))'),
            # `token` of a claim on several locks is an error.
            ("clients/rust/examples/conformance.rs", "held.token()", "(held.tokens().len() == 1).then(|| held.token())"),
            ("clients/python/conformance.py", "held.token,", "len(held.tokens) == 1 and held.token,"),
            ("clients/typescript/conformance.ts", "lock.token,", "lock.tokens.size === 1 && lock.token,"),
        ),
        more_steps=(
            {"step": "the field ttl_ms reaches the sidecar", "do": "lock", "as": "u", "at": "one", "lock": "u",
             "fields": {"ttl_ms": 1}, "expect": {"code": "invalid-request"}},
        ),
    ),
    *(Release(
        commit,
        # Without keep.go, which imports an internal package. Only a step about slow disks needs it, and those are left out.
        sources=SOURCES_SINCE_DA611DC | {
            "go": [*(f"internal/conformance/{name}.go" for name in ("blocks", "giveup", "leaders", "main", "work", *more)), "examples/*/main.go"],
        },
        edits=(
            ("clients/go/internal/conformance/main.go", '\tcase "keep":\n\t\treturn ok, keep(s)\n', ""),
            ("clients/go/internal/conformance/main.go", '\tcase "kept":\n\t\treturn answer{"ok": true, "lost": countLost()}, nil\n', ""),
        ),
    ) for commit, more in (("edb67f6", ()), ("5576d5b", ()), ("142295c", ("tasks",)))),
]
RELEASES = [next((it for it in SPECIAL_CASES if it.commit == commit), Release(commit)) for commit in released_commits()]
