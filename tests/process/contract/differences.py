"""The intended differences between the kinds of claim. docs/reference/claim-kinds.md must list exactly these."""

import dataclasses
import difflib
import itertools
import pathlib

from pykit import ROOT

PAGE = "docs/reference/claim-kinds.md"
HEADER = ["| kind | differs in | how |", "|---|---|---|"]
# What the page calls a promise whose name only the tests know. No two promises share a title, so that the page changes
# whenever a difference covers other promises.
TITLES = {
    "abandoned waiters": "waiters that give up",
    "async release": "asynchronous release",
    "break": "breaking a lock",
    "break in last lease": "breaking a lock near its maximum hold time",
    "closure": "closed locks",
    "closure notice": "notice that a lock is closed",
    "contention": "contention report",
    "deadlock": "deadlock detection",
    "drain": "sidecar shutdown",
    "forced break": "breaking a lock by force",
    "ids": "claim ids",
    "large deadlock": "detection of large deadlocks",
    "last lease": "renewing near the maximum hold time",
    "lease timeout": "lease expiry",
    "lists": "lists of locks and claims",
    "longest hold": "maximum hold time",
    "other sidecars": "use through other sidecars",
    "own team only": "isolation between teams",
    "queue limit": "maximum queue length",
    "quota": "claim quotas",
    "read-only mode": "cluster outage",
    "renewed waiter": "renewing while waiting",
    "repeats": "repeated requests",
    "sidecar loss": "loss of the sidecar",
    "spans": "traces",
    "waited_ms": "reported waiting time",
}
# One title for a list that is too long to read. If the promises of a difference change, its title no longer applies.
LIST_TITLES = {
    "queue order; wait timeout; renewing while waiting; waiters that give up; maximum queue length; deadlock detection;"
    " detection of large deadlocks; reported waiting time": "waiting",
    "lease expiry; breaking a lock; breaking a lock near its maximum hold time; breaking a lock by force;"
    " notice that a lock is closed": "notice of a loss or a closure",
    "maximum hold time; renewing near the maximum hold time; breaking a lock near its maximum hold time": "maximum hold time",
}


@dataclasses.dataclass
class Difference:
    kinds: list
    promises: list
    text: str

    def row(self):
        titles = "; ".join(TITLES.get(name, name) for name in self.promises)
        return f"| {', '.join(self.kinds)} | {LIST_TITLES.get(titles, titles)} | {self.text} |"


NOT_UNDER_QUOTA = Difference(
    ["delegated"], ["quota"],
    "A lock whose policy sets `max_claims` is never delegated, because the cluster must count each claim.")
LOCAL_WAITS = Difference(
    ["delegated"], ["contention"],
    "When claims wait for a delegated lock within one sidecar, and not in a turn,"
    " `GET /v1/contention?scope=cluster` shows their number, and each"
    " wait a few seconds after it has ended. It counts the holds only once they appear in the"
    " [history](../operate/monitoring.md#who-held-this-lock-last-night).")
LOCAL_RELEASE = Difference(
    ["delegated"], ["read-only mode"],
    "A release returns 204 even while the cluster is unreachable, because the sidecar keeps the delegation and completes"
    " the release by itself. The release of a session claim returns 202.")
NOTHING_TO_WAIT_FOR = Difference(
    ["delegated"], ["async release"],
    "If the sidecar keeps the delegation, a release is complete at once. It returns 204 instead of 202, even with"
    " `Prefer: respond-async`.")
RELEASE_WAITS = Difference(
    ["durable", "Redis"], ["async release"],
    "A release always waits for the cluster, because the claim does not belong to the sidecar's session."
    " `Prefer: respond-async` has no effect.")
ANY_SIDECAR = Difference(
    ["durable", "Redis"], ["other sidecars"],
    "You can renew and release the claim through any sidecar, not only the one that took it.")
OUTLIVES_SIDECAR = Difference(
    ["durable", "Redis"], ["sidecar loss"],
    "If the sidecar dies and does not come back, the claim keeps its lock until its own lease expires. A session claim"
    " ends with the sidecar's session.")
NOT_SAVED = Difference(
    ["durable", "Redis"], ["sidecar restart"],
    "The claim survives a restart, because the cluster stores it. However, it is missing from `GET /v1/claims` right after"
    " the restart, because the sidecar does not save it in `--state-dir`.")
SECRET_ID = Difference(
    ["durable", "Redis"], ["lists", "spans"],
    "Lists and trace spans show only part of the claim id, because the full id lets a caller renew or release the claim.")
KEEPS_LEASE = Difference(
    ["durable", "Redis"], ["break"],
    "After an operator breaks the lock without `force`, the holder can no longer renew. The lock stays taken until the"
    " lease expires.")
NEEDS_QUORUM = Difference(
    ["durable", "Redis"], ["read-only mode"],
    "Renewals and releases fail until the sidecar reaches a quorum again, because the cluster keeps the lease.")
OUTLIVES_DRAIN = Difference(
    ["durable"], ["drain"],
    "A sidecar that shuts down does not wait for the claim to be released. The claim keeps its lock.")
ID_CROSSES_PREFIXES = Difference(
    ["durable"], ["own team only"],
    "If the claim has a [random id](../operate/security.md#claim-ids), a caller who knows that id can reach the claim"
    " through a sidecar with another name prefix. Access rules can forbid this.")
PUBLIC_VALUE = Difference(
    ["Redis"], ["lists"],
    "Lists show the value of the Redis key in the holder's field `value`. Anybody who may read the lock can see this"
    " value, just as `GET` would show it in Redis.")
NO_IDS = Difference(
    ["Redis"], ["ids", "repeats"],
    "A Redis client identifies its lock by key and value, not by a claim id. Unlike a claim id, a value may be reused. If"
    " the client repeats a `SET NX` or a release that has already succeeded, the repeated command changes nothing and"
    " reports failure.")
NEVER_WAITS = Difference(
    ["Redis"],
    ["queue order", "wait timeout", "renewed waiter", "abandoned waiters", "queue limit", "deadlock", "large deadlock",
     "waited_ms"],
    "A Redis client never joins the wait queue, so wait timeouts, queue limits and deadlock detection do not apply. If"
    " the lock is taken, `SET NX` fails at once. `SET NX` never gets a lock ahead of a waiting claim.")
CLOSED_IS_TAKEN = Difference(
    ["Redis"], ["closure"],
    "If an operator has [closed the lock](../operate/maintenance.md#closing-locks), `SET NX` responds as if the lock were"
    " taken, so that Redis libraries try again.")
NO_REASONS = Difference(
    ["Redis"], ["lease timeout", "break", "break in last lease", "forced break", "closure notice"],
    "When its lease expires or an operator breaks its lock, a Redis client is not told why it lost the lock. You can find"
    " the reason in the history. When an operator closes a lock, Sidelock asks the holder to release it, unless the holder"
    " is a Redis client.")
NO_COMMON_OWNER = Difference(
    ["Redis"], ["lock order"],
    "Sidelock does not record the order in which a Redis client takes its locks. Several threads can share one connection,"
    " so Sidelock cannot tell which locks belong to the same job. It treats each Redis lock as having its own owner.")
NO_OWN_HOLD_LIMIT = Difference(
    ["Redis"], ["longest hold", "last lease", "break in last lease"],
    "A Redis client cannot ask for a maximum hold time. A Redis lock has one only if its policy sets `max_hold_ms`.")

DIFFERENCES = [value for value in list(globals().values()) if isinstance(value, Difference)]


def compare_with_docs():
    """The lines that must change in the table of the docs."""
    rows = [it.row() for it in DIFFERENCES]
    lines = pathlib.Path(ROOT, PAGE).read_text().splitlines()
    table = itertools.takewhile(bool, itertools.dropwhile(lambda line: line != HEADER[0], lines))
    return list(difflib.unified_diff(list(table), HEADER + rows, PAGE, "differences.py", lineterm=""))
