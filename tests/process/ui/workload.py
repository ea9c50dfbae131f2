"""Claims of both sidecars that compete for locks.

Some never change, so that checks can compare exact values. Workers add claims that come and go.
"""

import contextlib
import itertools
import threading
import time

from pykit import WAIT_SECONDS, wait_for
from pykit.production import OTHER_TEAM, TEAM

TTL_MS = 3_600_000  # longer than the test runs
NIGHTLY = "jobs/nightly"
POOL = "pool"
SECRET = "takeover"  # in the names, owners and data of the other team
# A page that does not escape names shows this one as markup or requests a wrong URL.
SPECIAL_CHARACTERS = "config/<b>&\"'é %2F+#?"
STATIC_LOCKS = [NIGHTLY, POOL, SPECIAL_CHARACTERS, "ledger/eu", "ledger/us"]
CONSENT_LOCKS = ["consent/backup", "consent/deploy"]
claim_numbers = itertools.count(1)  # never starts again, because a claim id can be used only once
WORKERS_PER_LOCK = {"orders/17": 6, "stock/3": 4, "mail/outbox": 2, "jobs/hourly": 2}


def claim(sidecar, claim_id, expected_statuses, headers=(), **body):
    status, response = sidecar.call("PUT", f"/v1/claims/{claim_id}", {"ttl_ms": TTL_MS, **body}, headers)
    assert status in expected_statuses, f"claim {claim_id}: {status} {response}"
    return response


def hold(sidecar, claim_id, lock, **body):
    return claim(sidecar, claim_id, (200, 201), lock=lock, **body)


def wait(sidecar, claim_id, lock, **body):
    return claim(sidecar, claim_id, (202,), lock=lock, wait_ms=TTL_MS, queue=True, **body)


def release(sidecar, *claim_ids):
    for claim_id in claim_ids:
        sidecar.call("DELETE", f"/v1/claims/{claim_id}")


def create_static_claims(one, two):
    """Creates holders and waiting claims in all lock modes."""
    hold(one, "nightly-1", NIGHTLY, metadata={"host": "batch-7"}, value="<i>2026</i>")
    wait(one, "nightly-2", NIGHTLY)
    wait(two, "nightly-3", NIGHTLY)
    wait(two, "nightly-4", NIGHTLY, priority=1)
    hold(one, "pool-1", POOL, limit=2)
    hold(two, "pool-2", POOL, limit=2)
    wait(two, "pool-3", POOL, limit=2)
    hold(one, "reader-1", SPECIAL_CHARACTERS, mode="shared")
    hold(two, "reader-2", SPECIAL_CHARACTERS, mode="shared")
    wait(two, "writer-1", SPECIAL_CHARACTERS)
    wait(one, "reader-3", SPECIAL_CHARACTERS, mode="shared")
    hold(one, "eu-1", "ledger/eu", owner="transfer")
    hold(two, "us-1", "ledger/us")
    wait(one, "us-2", "ledger/us", owner="transfer")
    wait(two, "eu-2", "ledger/eu")


def create_deadlock(one, two):
    """Lets two owners wait for each other. Sidelock must refuse the claim `right-a`."""
    hold(one, "left-a", "dead/a", owner="left")
    hold(two, "right-b", "dead/b", owner="right")
    wait(one, "left-b", "dead/b", owner="left")
    refused = claim(two, "right-a", (409,), lock="dead/a", owner="right", wait_ms=10_000)
    assert refused["code"] == "deadlock", refused
    release(one, "left-b", "left-a")
    release(two, "right-b")


def deadlock_of_transfer(one, two, first, second, service):
    """Lets `pay` and `refund` take two locks in opposite orders. Sidelock must refuse `refund`."""
    def at(owner, line):
        return {"owner": owner, "app": {"service": service, "call_site": f"{owner}.py:{line}"}}

    ids = [f"transfer-{next(claim_numbers)}" for _ in range(4)]
    hold(one, ids[0], first, **at("pay", 10))
    hold(two, ids[1], second, **at("refund", 71))
    wait(one, ids[2], second, **at("pay", 14))
    wait_for("the wait in the cluster", lambda: any(it["waiter"]["claim_id"] == ids[2] for it in one.read("/v1/waits")["edges"]))
    refused = claim(two, ids[3], (409,), lock=first, wait_ms=20_000, **at("refund", 75))
    assert refused["code"] == "deadlock", refused
    release(one, ids[2], ids[0])
    release(two, ids[1])


def create_claims_of_other_team(sidecar, leader):
    """Gives each panel something that the first team must not see. One lock has a name that both teams use."""
    about = {"app": {"service": SECRET, "call_site": f"{SECRET}.py:1"}, "metadata": {SECRET: SECRET}}
    for number, lock in enumerate((NIGHTLY, f"{SECRET}/1")):
        hold(sidecar, f"{SECRET}-holder-{number}", lock, owner=SECRET, value=SECRET, **about)
        wait(sidecar, f"{SECRET}-waiter-{number}", lock, **about)
        claim(sidecar, f"{SECRET}-try-{number}", (409,), lock=lock, **about)
    deadlock_of_transfer(sidecar, sidecar, f"{SECRET}/a", f"{SECRET}/b", SECRET)
    status, body = leader.call("PUT", f"/v1/policies/{OTHER_TEAM}%2F{SECRET}%2F", {"after": [f"{OTHER_TEAM}/jobs/"]})
    assert status in (200, 201, 204), f"{status} {body}"


def create_lock_order_inversion(one, two):
    """Takes `orders` before `stock`, then `stock` before `orders`."""
    hold(one, "there-1", "orders/1", owner="there")
    hold(one, "there-2", "stock/1", owner="there")
    release(one, "there-2", "there-1")
    hold(two, "back-1", "stock/2", owner="back")
    hold(two, "back-2", "orders/2", owner="back")
    release(two, "back-2", "back-1")


def create_consent_policy(leader):
    """The second sidecar must agree to claims of the first one."""
    consent = {"validators": [f"spiffe://example.org/ns/{TEAM}/*", f"system:serviceaccount:{TEAM}:*"], "needed": 1, "within_ms": TTL_MS}
    status, body = leader.call("PUT", f"/v1/policies/{TEAM}%2Fconsent%2F", {"consent": consent})
    assert status in (200, 201, 204), f"{status} {body}"


@contextlib.contextmanager
def workers(sidecars):
    """Runs threads that take and release locks until the block ends."""
    stopping = threading.Event()
    failures = []

    def work(sidecar, lock, worker):
        try:
            while not stopping.is_set():
                number = next(claim_numbers)
                claim_id = f"{lock.replace('/', '-')}-{number}"
                hold(sidecar, claim_id, lock, wait_ms=30_000)
                time.sleep(0.03 * (1 + worker + number % 5))
                release(sidecar, claim_id)
        except Exception as failure:
            failures.append(failure)

    threads = [
        threading.Thread(target=work, args=(sidecars[worker % 2], lock, worker), daemon=True)
        for lock, count in WORKERS_PER_LOCK.items() for worker in range(count)
    ]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        stopping.set()
        for thread in threads:
            thread.join(WAIT_SECONDS)
    assert not failures, failures[0]
