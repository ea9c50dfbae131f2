"""The intended differences between the kinds of claim. docs/reference/claim-kinds.md must list exactly these."""

import dataclasses
import difflib
import itertools
import pathlib

from pykit import ROOT

PAGE = "docs/reference/claim-kinds.md"
HEADER = ["| kind | differs in | how |", "|---|---|---|"]


@dataclasses.dataclass
class Difference:
    kinds: list
    promises: list
    text: str


NOT_UNDER_QUOTA = Difference(
    ["delegated"], ["quota"],
    "A lock with `max_claims` is never delegated, because the cluster must count each claim.")
LOCAL_WAITS = Difference(
    ["delegated"], ["contention"],
    "Waits within one sidecar count with `scope=cluster` only once the history lists their claims.")
LOCAL_RELEASE = Difference(
    ["delegated"], ["read-only mode"],
    "A release is complete at once (204, not 202), because the lock stays at the sidecar.")
NOTHING_TO_WAIT_FOR = Difference(
    ["delegated"], ["async release"],
    "The answer is 204 as long as the lock stays at the sidecar.")
RELEASE_WAITS = Difference(
    ["durable", "Redis"], ["async release"],
    "A release always waits for the cluster, because the sidecar's session does not cover the claim.")
ANY_SIDECAR = Difference(
    ["durable", "Redis"], ["other sidecars"],
    "Every sidecar can renew and release the claim, not only the one that took it.")
OUTLIVES_SIDECAR = Difference(
    ["durable", "Redis"], ["sidecar loss"],
    "If the sidecar dies for good, the claim lasts for its lease. It does not end with the session.")
NOT_SAVED = Difference(
    ["durable", "Redis"], ["sidecar restart"],
    "The claim goes on without the state directory, so the new process does not list it in `GET /v1/claims` at first.")
SECRET_ID = Difference(
    ["durable", "Redis"], ["lists", "spans"],
    "The claim id is a key to the lock, so lists and spans never show all of it.")
KEEPS_LEASE = Difference(
    ["durable", "Redis"], ["break"],
    "After a break without `force`, renewals are refused, but the lock stays taken until the lease ends.")
NEEDS_QUORUM = Difference(
    ["durable", "Redis"], ["read-only mode"],
    "Renewals, releases and `verify` need a quorum, because the cluster keeps the lease.")
OUTLIVES_DRAIN = Difference(
    ["durable"], ["drain"],
    "A sidecar that stops does not wait for the release. The claim keeps its lock.")
ID_CROSSES_PREFIXES = Difference(
    ["durable"], ["own team only"],
    "Whoever knows a random id finds the claim also from under another name prefix, unless access rules forbid it.")
PUBLIC_VALUE = Difference(
    ["Redis"], ["lists"],
    "The value of a key is the published `value` of its holder: readers of the lock see it, as with `GET`.")
NO_IDS = Difference(
    ["Redis"], ["ids", "repeats"],
    "There are no claim ids. A value can be used again, and a repeated `SET NX` or release finds nothing to do.")
NEVER_WAITS = Difference(
    ["Redis"],
    ["queue order", "wait timeout", "abandoned waiters", "queue limit", "deadlock", "large deadlock", "waited_ms"],
    "A client never waits. It is refused at once, and never passes a claim that waits.")
CLOSED_IS_TAKEN = Difference(
    ["Redis"], ["closure"],
    "A closed lock looks taken to `SET NX`, so that libraries try again.")
NO_REASONS = Difference(
    ["Redis"], ["lease timeout", "break", "break in last lease", "forced break", "closure notice"],
    "A client gets no notice to leave, and no reason for a lost lock. The history has the reason.")
NO_COMMON_OWNER = Difference(
    ["Redis"], ["lock order"],
    "Each key has an owner of its own, because threads can share a connection. So no order is recorded.")
NO_OWN_HOLD_LIMIT = Difference(
    ["Redis"], ["longest hold", "last lease", "break in last lease"],
    "Only a policy can set `max_hold_ms`.")

DIFFERENCES = [value for value in list(globals().values()) if isinstance(value, Difference)]


def compare_with_docs():
    """The lines that must change in the table of the docs."""
    rows = [f"| {', '.join(it.kinds)} | {', '.join(it.promises)} | {it.text} |" for it in DIFFERENCES]
    lines = pathlib.Path(ROOT, PAGE).read_text().splitlines()
    table = itertools.takewhile(bool, itertools.dropwhile(lambda line: line != HEADER[0], lines))
    return list(difflib.unified_diff(list(table), HEADER + rows, PAGE, "differences.py", lineterm=""))
