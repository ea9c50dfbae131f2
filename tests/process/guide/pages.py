"""Takes the programs out of the guide's pages, and the commands out of other documents."""

import dataclasses
import os
import re
import textwrap

ROOT = os.path.abspath(os.path.join(os.path.dirname(__file__), "..", "..", ".."))
GUIDE = f"{ROOT}/docs/guide"
LANGUAGES = ("curl", "python", "go", "java", "typescript")
SHELL_RUN = "run"  # `sidelock run`, beside those that every page has
# A section with one of these titles counts as a page of its own. The guides of earlier releases have a file for each.
PAGE_OF_SECTION = {
    "A cron job, once": "cron-job-once",
    "Leader election": "leader-election",
    "A rate limit with a semaphore": "rate-limit",
    "A guarded migration": "migration-guard",
    "Several records at once": "several-records",
    "Handing a lock over": "hand-over",
    "A lock over the steps of a pipeline": "pipeline",
    "Once an hour": "once-an-hour",
    "Locks and transactions": "transactions",
}
# The pages that have other languages than LANGUAGES.
LANGUAGES_OF_PAGE = {"plain-http": ("csharp", "ruby"), "fencing": ("python",), "transactions": ("python",)}
ALL_LANGUAGES = (*LANGUAGES, "csharp", "ruby", SHELL_RUN)
FENCES = {"sh": None, "python": "python", "go": "go", "java": "java", "ts": "typescript", "csharp": "csharp", "ruby": "ruby"}
# A page also has the programs in clients/guide that it links to.
LINK = re.compile(r"\]\((\.\./\.\./clients/guide/[\w-]+/(\w+)\.(\w+))\)")
LANGUAGE_OF_SUFFIX = {"sh": "curl", "go": "go", "java": "java", "mts": "typescript", "cs": "csharp", "rb": "ruby"}
LABEL_OF_STEM = {"watch": "watch", "finish": "worker"}
FENCE = re.compile(r"^```(\w+) program(?:=([a-z-]+))?$")


@dataclasses.dataclass(frozen=True)
class Program:
    """One program of a page. `label` tells several of one language apart; empty for the first."""

    page: str
    language: str
    label: str
    text: str

    @property
    def name(self):
        return "-".join(part for part in (self.page, self.language, self.label) if part)


def sections(path):
    """The lines below each heading of the second level, by its title. The lines before the first one have the title ""."""
    found, title = {"": []}, ""
    with open(path) as file:
        for line in file.read().splitlines():
            if line.startswith("## "):
                title = line.removeprefix("## ")
            found.setdefault(title, []).append(line)
    return found


def _lines(path, section=None):
    found = sections(path)
    return [line for lines in found.values() for line in lines] if section is None else found[section]


def _blocks(lines):
    """(info string, text) of each fenced block that begins at the left edge."""
    info, block = None, []
    for line in lines:
        if info is None and line.startswith("```"):
            info, block = line, []
        elif info is not None and line == "```":
            yield info, "\n".join(block) + "\n"
            info = None
        elif info is not None:
            block.append(line)


def _program(page, info, text):
    fence, label = FENCE.match(info).groups(default="")
    language = FENCES[fence]
    if language is None:  # a shell's block names its kind first: curl, curl-watch, run
        language, _, label = label.partition("-")
    return Program(page, language, label, text)


def _linked(page, lines):
    for path, stem, suffix in LINK.findall("\n".join(lines)):
        with open(f"{GUIDE}/{path}") as file:
            language = SHELL_RUN if stem == SHELL_RUN else LANGUAGE_OF_SUFFIX[suffix]
            yield Program(page, language, LABEL_OF_STEM.get(stem.lower(), ""), file.read())


def programs():
    """All programs that the pages contain or link to."""
    pages = sorted(name.removesuffix(".md") for name in os.listdir(GUIDE) if name.endswith(".md") and name != "README.md")
    parts = [(PAGE_OF_SECTION.get(title, page), lines) for page in pages for title, lines in sections(f"{GUIDE}/{page}.md").items()]
    return [
        _program(page, info, text)
        for page, lines in parts for info, text in _blocks(lines) if FENCE.match(info)
    ] + [program for page, lines in parts for program in _linked(page, lines)]


def complaints(found, judged):
    """What is missing: a language of a page, or a judge of a page."""
    for page in sorted({program.page for program in found} | set(judged)):
        kinds = [(program.language, program.label) for program in found if program.page == page]
        labels = {label for _, label in kinds}
        only_shell = kinds and all(language == SHELL_RUN for language, _ in kinds)
        languages = LANGUAGES_OF_PAGE.get(page, LANGUAGES)
        for kind in [(language, label) for language in languages for label in labels or {""} if not only_shell]:
            if kinds.count(kind) != 1:
                yield f"{page}: {kinds.count(kind)} programs in {'-'.join(filter(None, kind))}"
        if page not in judged:
            yield f"{page}: nothing judges it"


def only_block(path, fence, section=None):
    """The one block in this language that the page or the section has."""
    (text,) = [text for info, text in _blocks(_lines(path, section)) if info == f"```{fence}"]
    return text


def commands(path, section=None):
    """The blocks of shell that a healthy cluster can take; those that it cannot are marked `console`."""
    return [text for info, text in _blocks(_lines(path, section)) if info == "```sh"]


def steps(path, heading):
    """The blocks of shell between this heading and the next one, including those in lists and those marked `console`."""
    (text,) = re.findall(rf"(?ms)^##+ {re.escape(heading)}\n(.*?)(?=^##|\Z)", "\n".join(_lines(path)))
    blocks = [textwrap.dedent(it) for it in re.findall(r"(?ms)^ *```(?:sh|console)\n(.*?)^ *```$", text)]
    assert blocks, f"no commands were found below {heading}"
    return blocks


def scripts_without_a_sidecar():
    """For a job with a certificate, a job with an OIDC token, and a caller of a shared sidecar."""
    return commands(f"{GUIDE}/plain-http.md", "Functions and hosted CI runners")
