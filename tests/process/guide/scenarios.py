"""What each page of the guide promises, played with real copies of its programs and judged by what came of it."""

import contextlib
import os
import re
import signal
import sqlite3
import time

import build
import pages
import postgres
from copies import Wrong, same
from pykit import wait_for
from transactions import transactions

HAND_OVER_MAX = 5.0  # seconds; a lease would be 10
CLOCK_ERROR = 0.05  # seconds; the history has wall-clock times, in whole milliseconds
LEASE = 10.0  # seconds; the default of claims and sessions


def said(copies):
    """What each copy said, sorted: which of them came first is chance."""
    return sorted(copy.finish() for copy in copies)


def cron_job_once(stage):
    """Of three that are started at once one does the job; nor does one that is started when that is long done."""
    same("three copies", said(stage.start(3)), [["ran"], ["skipped"], ["skipped"]])
    same("a late copy", said(stage.start(1)), [["skipped"]])
    one_report(stage)


def cron_job_once_run(stage):
    """The same; the command writes to a file, so no copy says anything."""
    same("three copies", said(stage.start(3)), [[], [], []])
    one_report(stage)
    same("a late copy", said(stage.start(1)), [[]])
    one_report(stage)


def one_report(stage):
    with open(stage.path("report.txt")) as file:
        lines = file.read().splitlines()
    if len(lines) != 1 or not re.fullmatch(r"report, token [1-9]\d*", lines[0]):
        raise Wrong(f"the report, which one copy should have written: {lines}")


def leader_election(stage):
    """One leads and is seen to; broken or killed, the next one does, with a greater token; and the watcher knows."""
    lock, ada, bob = "leader/scheduler", "10.0.0.1:80", "10.0.0.2:80"
    (watch,) = stage.start(1, "watch")
    watch.line("^leader: nobody$")
    (first,) = stage.start(1, "", ada)
    tokens = [int(first.line(r"^leading with token (\d+)$")[1])]
    watch.line(f"^leader: {ada}$")
    (second,) = stage.start(1, "", bob)
    in_line = lambda now: now["queue_length"] == 1
    stage.sidecar.until(lock, in_line, "a second one in line")

    stage.sidecar.take_away(lock)
    first.line("^stopped: .*broken")
    tokens.append(int(second.line(r"^leading with token (\d+)$", HAND_OVER_MAX)[1]))
    watch.line(f"^leader: {bob}$", HAND_OVER_MAX)
    stage.sidecar.until(lock, in_line, "the first one in line again")

    second.kill()
    tokens.append(int(first.line(r"^leading with token (\d+)$", HAND_OVER_MAX)[1]))
    watch.line(f"^leader: {ada}$", HAND_OVER_MAX)
    for _ in range(2):  # tsx carries the error of an `await using` into the next round of a loop
        stage.sidecar.take_away(lock)
        first.line("^stopped: .*broken")
        tokens.append(int(first.line(r"^leading with token (\d+)$")[1]))
    same("the lock's holder", [(it["value"], it["token"]) for it in stage.sidecar.lock(lock)["holders"]], [(ada, tokens[-1])])

    (watch,) = stage.start(1, "watch")  # the first one may have seen nobody between the terms
    watch.line(f"^leader: {ada}$")
    first.kill(signal.SIGTERM)
    watch.line("^leader: nobody$", HAND_OVER_MAX)
    same("tokens that grow", tokens, sorted(set(tokens)))


def rate_limit(stage):
    """Seven want to call: never more than three do at once, three do, and no four get a permit within a second."""
    same("seven copies", said(stage.start(7)), [["200"]] * 7)
    same("calls at once, at most", stage.store.most, 3)
    # The times of the calls prove nothing: on a busy machine, a program can need most of a second from its grant to its call.
    grants = stage.sidecar.grant_times("calls/geo")
    same("calls and grants", (stage.store.calls, len(grants)), (7, 7))
    spans = [last - first for first, last in zip(grants, grants[3:])]
    if min(spans) < 1 - CLOCK_ERROR:
        raise Wrong(f"four grants in a row took {spans} s")


def migration_guard(stage):
    """One that is killed in the middle does not hold up the others, one of which migrates; its late write is refused."""
    go_on = stage.store.stall_next_write()
    (dying,) = stage.start(1)
    if not stage.store.stalled.wait(60):
        raise dying.wrong("did not write")
    dying.kill()
    stage.store.write_seconds = 1.0  # so long that copies which were not kept apart would overlap
    same("three copies", said(stage.start(3)), [["already at 3"], ["already at 3"], ["migrated to 3"]])
    same("refused so far", stage.store.refusals, [])
    stage.store.records["schema"][0] = 7  # a write that is taken would show
    go_on.set()
    wait_for("the late write", lambda: stage.store.refusals)
    same("the schema's version", stage.store.values()["schema"], 7)


def migration_guard_run(stage):
    """One of three migrates a real database; its trigger refuses an older token."""
    database = sqlite3.connect(stage.path("shop.db"), isolation_level=None)
    database.executescript("""
        create table orders (id integer primary key);
        create table schema (version integer not null, token integer not null);
        insert into schema values (2, 0);
        create trigger schema_fence before update on schema when new.token < old.token
        begin select raise(abort, 'a newer holder was here'); end;
    """)
    same("three copies", said(stage.start(3)), [["already at 3"], ["already at 3"], ["migrated to 3"]])
    version, token = database.execute("select version, token from schema").fetchone()
    same("the schema's version", version, 3)
    columns = [row[1] for row in database.execute("pragma table_info(orders)")]
    same("columns", columns, ["id", "note"])
    try:
        database.execute("update schema set version = 3, token = ?", (token - 1,))
    except sqlite3.IntegrityError:
        database.close()
    else:
        raise Wrong("the trigger let an older token pass")


def several_records(stage):
    """Six transfers in opposite directions at once: all are done, and no amount is lost."""
    alice, bob = "accounts/alice", "accounts/bob"
    copies = stage.start(3, "", alice, bob, "10") + stage.start(3, "", bob, alice, "4")
    same("six copies", said(copies), [["moved 10"]] * 3 + [["moved 4"]] * 3)
    same("balances", stage.store.values(), {"schema": 2, alice: 100 - 30 + 12, bob: 100 + 30 - 12})
    same("refused", stage.store.refusals, [])


def hand_over(stage):
    """The lock outlives the first program. The second one finishes with the same token, and a repeated message does nothing."""
    (first,) = stage.start(1)
    claim = first.line(r"^claim (\S+)$")[1]
    first.finish()
    (holder,) = stage.sidecar.lock("orders/42")["holders"]
    same("the worker", said(stage.start(1, "worker", claim)), [[f"finished with token {holder['token']}"]])
    same("holders in the end", stage.sidecar.lock("orders/42")["holders"], [])
    same("the same message again", said(stage.start(1, "worker", claim)), [["too late"]])


def pipeline(stage):
    """The lock is held from the first step to the last one. After that, no step runs."""
    holders = lambda: stage.sidecar.lock("deploy/prod")["holder_count"]
    for step in (["first"], ["deploy", "7"], ["deploy", "8"]):
        same(f"step {step}", said(stage.start(1, *step)), [[]])
        same(f"holders after step {step}", holders(), 1)
    same("the last step", said(stage.start(1, "last")), [[]])
    same("holders in the end", holders(), 0)
    (late,) = stage.start(1, "deploy", "9")
    wait_for("the late step to fail", lambda: late.ended)
    with open(stage.path("deployed")) as file:
        same("deployed", file.read().split(), ["version", "7", "version", "8"])


def once_an_hour(stage):
    """One that fails leaves the hour to others. Of three more one does the job, and a later one does not."""
    os.mkdir(stage.path("report.txt"))  # nothing can be written there
    (failing,) = stage.start(1)
    wait_for("a copy to fail", lambda: failing.ended)
    os.rmdir(stage.path("report.txt"))
    same("three copies", said(stage.start(3)), [["ran"], ["skipped"], ["skipped"]])
    same("a late copy", said(stage.start(1)), [["skipped"]])
    with open(stage.path("report.txt")) as file:
        same("the report", file.read(), "report\n")


def plain_http(stage):
    """Copies work one after the other, and stop when the lock is broken, the sidecar hangs, or the sidecar dies."""
    plain_http_contention(stage)

    copy = endless_worker(stage)
    stage.sidecar.take_away("report")
    same("after a break", copy.finish(1)[1:], ["failed: claim-lost"])

    copy = endless_worker(stage)
    with stage.sidecar.pod.frozen():
        stops_within_the_lease(stage, copy)

    stage.new_sidecar()
    copy = endless_worker(stage)
    stage.sidecar.pod.kill()
    stops_within_the_lease(stage, copy)


def plain_http_contention(stage):
    """The first copy works for longer than a lease, while two others wait."""
    steps = [int(LEASE * 12), 5, 5]  # of 0.1 s
    (first,) = stage.start(1, "", str(steps[0]))
    first.line("^working")
    lines = [copy.finish() for copy in [first, *stage.start(2, "", str(steps[1]))]]
    same("the ends of three copies", [it[1:] for it in lines], [["done"]] * 3)
    tokens = sorted(int(it[0].split()[-1]) for it in lines)
    expected = [f"{token} {step}" for token, count in zip(tokens, steps, strict=True) for step in range(count)]
    with open(stage.path("report.txt")) as file:
        same("the report", file.read().splitlines(), expected)
    same("holders after the last release", stage.sidecar.lock("report")["holders"], [])


def endless_worker(stage):
    (copy,) = stage.start(1, "", "100000")
    copy.line("^working")
    return copy


def stops_within_the_lease(stage, copy):
    """The sidecar has just failed, so a cluster could give the lock to another copy after one lease."""
    failed_at = time.time()
    same("without a sidecar", copy.finish(1)[1:], ["failed: sidecar-unreachable"])
    if (worked := os.path.getmtime(stage.path("report.txt")) - failed_at) >= LEASE:
        raise copy.wrong(f"worked for {worked:.1f} s after the sidecar had failed")


def fencing(stage):
    """Postgres refuses the writes of two frozen holders: one before the next holder has written, and one after."""
    taught = pages.only_block(f"{pages.ROOT}/docs/safety.md", "sql").removesuffix(";\n").split(";\n")
    (program,) = [it.text for it in pages.programs() if it.page == "fencing"]
    same("the statements of docs/safety.md in the program", [f'"{it}"' in program for it in taught], [True, True])
    with postgres.running() as database, contextlib.ExitStack() as first_frozen:
        database.sql(pages.only_block(f"{pages.GUIDE}/fencing.md", "sql", "Fencing with Postgres"))
        env = database.env | {"PYTHONPATH": build.python_libraries()}

        def start_and_read():
            (copy,) = stage.start(1, env=env, has_input=True)
            copy.line("^alice has 100")
            return copy

        def deposit(copy, amount):
            copy.enter(amount)
            return copy.finish()[1], database.sql("SELECT balance FROM accounts")

        first = start_and_read()
        first_frozen.enter_context(first.frozen())
        second = start_and_read()
        with second.frozen():
            third = start_and_read()
        same("a late write after the next read", deposit(second, 30), ("write refused", "100"))
        same("the holder's write", deposit(third, 5), ("stored 105", "105"))
        first_frozen.close()
        same("a late write after the next write", deposit(first, 20), ("write refused", "105"))

        database.sql("UPDATE accounts SET lock_token = lock_token + 1000000")
        same("a late read", said(stage.start(1, env=env)), [["read refused"]])


# The longest scenarios come first, so that the others run meanwhile.
JUDGES = {
    "plain-http": plain_http,
    "fencing": fencing,
    "transactions": transactions,
    "cron-job-once": cron_job_once,
    "leader-election": leader_election,
    "rate-limit": rate_limit,
    "migration-guard": migration_guard,
    "several-records": several_records,
    "hand-over": hand_over,
    "pipeline": pipeline,
    "once-an-hour": once_an_hour,
}
# Some programs with `sidelock run` are judged otherwise.
RUN_JUDGES = JUDGES | {"cron-job-once": cron_job_once_run, "migration-guard": migration_guard_run}
