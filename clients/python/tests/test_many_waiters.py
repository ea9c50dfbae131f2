"""Waiters never harm holders."""

import subprocess
import sys

import pytest
from relay import Relay, response
from sidelock import Client, _admission, _claim
from sidelock._admission import Admission, Ticket

PRELUDE = """
import asyncio, contextlib, os, resource, sys, time
from sidelock import FOREVER, AsyncClient, Client, LockError
resource.setrlimit(resource.RLIMIT_NOFILE, (64, 64))
"""
CROWD = """
client = AsyncClient()

async def work(name="a", wait=FOREVER, **options):
    async with client.lock(name, wait=wait, **options) as held:
        return held.token

async def nested():
    async with client.lock("outer"):
        return await work()

async def queued(count):
    while (await client.read("a")).queue_length != count:
        await asyncio.sleep(0.01)

async def main():
    async with client.lock("a"):
        tasks = [asyncio.create_task(work()) for _ in range(200)]
        await queued(32)
        await work("other")
        late, = await asyncio.gather(work(wait=0.01), return_exceptions=True)
        assert late.code == "wait-timeout" and "open files is 64" in late.detail, late
        for task in tasks[:100]:
            task.cancel()
        await asyncio.wait(tasks[:100])
        tasks += map(asyncio.create_task, [nested(), work(priority=9), work(owner="me")])
        await queued(35)
    assert len(set(await asyncio.gather(*tasks[100:]))) == 103

asyncio.run(main())
"""
NO_FILE_LEFT = """
client = Client(token_file=sys.argv[1])
held = client.lock("a").acquire()
with contextlib.suppress(OSError):
    while True:
        os.open(os.devnull, os.O_RDONLY)
try:
    Client().try_lock("b")
    sys.exit("a file was left")
except LockError as error:
    assert "limit on open files" in error.detail and "start it" not in error.detail, error
deadline = held.deadline
while held.deadline == deadline:
    held.check()
    time.sleep(0.01)
held.release()
"""


@pytest.mark.parametrize("program", [CROWD, NO_FILE_LEFT], ids=["more waiters than files", "no file left"])
def test_holder_keeps_its_lock(program, sidelock_url, tmp_path):
    (token := tmp_path / "token").write_text("any")
    done = subprocess.run([sys.executable, "-B", "-c", PRELUDE + program, token], capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize("durable", [False, True])
def test_late_grant_needs_no_read(url, name, monkeypatch, durable):
    monkeypatch.setattr(_claim.Claim, "is_early", lambda *_: True)
    with Relay(url) as full:
        full.intercept = lambda head: head.startswith("GET /v1/claims/") and response(429, '{"code": "overloaded", "retryable": true}')
        held = Client(full.url).lock(name, durable=durable, ttl=60).acquire()
        held.release()
    assert any(head.startswith(f"POST /v1/claims/{held.claim_id}/renew") for head in full.heads)


def test_queues_are_fair_and_bounded(monkeypatch, caplog):
    def admitted():
        return " ".join(name for name, ticket in tickets.items() if ticket.admitted.is_set)

    monkeypatch.setattr(_admission, "files_max", lambda: 4)
    admission = Admission()
    tickets = {name: Ticket(name[0], is_urgent=name == "nested") for name in "a1 a2 a3 a4 a5 b1 c1 nested".split()}
    for ticket in tickets.values():
        admission.enter(ticket)
    assert admitted() == "a1 a2 b1 nested" and "limit on open files is 4" in caplog.text
    for leaver, expected in [("nested", "a1 a2 b1"), ("a3", "a1 a2 b1"), ("a1", "a2 b1 c1"), ("b1", "a2 a4 c1"), ("a2", "a4 a5 c1")]:
        admission.leave(tickets.pop(leaver))
        assert admitted() == expected
    for ticket in [*tickets.values()] * 2:
        admission.leave(ticket)
    assert not admission._by_locks and not admission._admitted
