"""Waiters never harm holders."""

import subprocess
import sys

import pytest
from relay import Relay, response
from sidelock import Client, _claim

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
        await queued(200)
        await work("other")
        late, = await asyncio.gather(work(wait=0.01), return_exceptions=True)
        assert late.code == "wait-timeout" and late.holder, late
        for task in tasks[:100]:
            task.cancel()
        await asyncio.wait(tasks[:100])
        await queued(100)
        tasks += map(asyncio.create_task, [nested(), work(priority=9), work(owner="me")])
        await queued(103)
    assert len(set(await asyncio.gather(*tasks[100:]))) == 103

asyncio.run(main())
"""
NESTED = """
client = AsyncClient()

async def work(number):
    async with client.lock(f"account/{number}", wait=FOREVER), client.lock("pool", limit=2, wait=FOREVER):
        open(os.devnull).close()

async def main():
    async with client.lock("pool", limit=2, permits=2):
        tasks = [asyncio.create_task(work(it)) for it in range(200)]
        while (await client.read("pool")).queue_length < 200:
            await asyncio.sleep(0.01)
    await asyncio.gather(*tasks)

asyncio.run(main())
"""
BLOCKED_LOOP = """
async def main():
    tasks = [asyncio.create_task(AsyncClient().lock(f"task/{it}").acquire()) for it in range(200)]
    await asyncio.sleep(0)
    Client().lock("thread").acquire().release()
    await asyncio.gather(*tasks)

asyncio.run(main())
"""
OUTAGE = """
async def main():
    client = AsyncClient("unix:/nonexistent")
    waiters = [asyncio.create_task(client.lock("a", wait=FOREVER).acquire()) for _ in range(100)]
    tries = await asyncio.gather(*(client.try_lock("a", wait=0.01) for _ in range(100)), return_exceptions=True)
    assert {it.code for it in tries} == {"sidecar-unreachable"} and not any(it.done() for it in waiters)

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


PROGRAMS = {
    "more waiters than files": CROWD,
    "nested waiters leave files to the app": NESTED,
    "a blocking call passes the tasks of its own loop": BLOCKED_LOOP,
    "an outage does not read as busy": OUTAGE,
    "no file left": NO_FILE_LEFT,
}


@pytest.mark.parametrize("program", PROGRAMS.values(), ids=PROGRAMS)
def test_with_64_files(program, sidelock_url, tmp_path):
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
