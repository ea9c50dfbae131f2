"""Claims of both sidecars that compete for locks.

Some never change, so that checks can compare exact values. Workers add claims that come and go.
"""

import contextlib
import itertools
import threading
import time

from pykit import WAIT_SECONDS, call

TTL_MS = 600_000  # longer than the test runs
NIGHTLY = "jobs/nightly"
POOL = "pool"
# A page that does not escape names shows this one as markup or requests a wrong URL.
SPECIAL_CHARACTERS = "config/<b>&\"'é %2F+#?"
STATIC_LOCKS = [NIGHTLY, POOL, SPECIAL_CHARACTERS, "ledger/eu", "ledger/us"]
CONSENT_LOCKS = ["consent/backup", "consent/deploy"]
claim_numbers = itertools.count(1)  # never starts again, because a claim id can be used only once
WORKERS_PER_LOCK = {"orders/17": 6, "stock/3": 4, "mail/outbox": 2, "jobs/hourly": 2}


def claim(address, claim_id, expected_statuses, **body):
    status, response = call(address, "PUT", f"/v1/claims/{claim_id}", {"ttl_ms": TTL_MS, **body})
    assert status in expected_statuses, f"claim {claim_id}: {status} {response}"
    return response


def hold(address, claim_id, lock, **body):
    return claim(address, claim_id, (200, 201), lock=lock, **body)


def wait(address, claim_id, lock, **body):
    return claim(address, claim_id, (202,), lock=lock, wait_ms=TTL_MS, queue=True, **body)


def release(address, *claim_ids):
    for claim_id in claim_ids:
        call(address, "DELETE", f"/v1/claims/{claim_id}")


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
    consent = {"validators": ["demo-sidecar-*"], "needed": 1, "within_ms": TTL_MS}
    status, body = call(leader, "PUT", "/v1/policies/consent%2F", {"consent": consent})
    assert status in (200, 201, 204), f"{status} {body}"


@contextlib.contextmanager
def workers(addresses):
    """Runs threads that take and release locks until the block ends."""
    stopping = threading.Event()
    failures = []

    def work(address, lock, worker):
        try:
            while not stopping.is_set():
                number = next(claim_numbers)
                claim_id = f"{lock.replace('/', '-')}-{number}"
                hold(address, claim_id, lock, wait_ms=30_000)
                time.sleep(0.03 * (1 + worker + number % 5))
                release(address, claim_id)
        except Exception as failure:
            failures.append(failure)

    threads = [
        threading.Thread(target=work, args=(addresses[worker % 2], lock, worker), daemon=True)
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
