"""The clients work wherever apps run them. Each program prints `done`."""

import subprocess
import sys

import pytest

GEVENT = """
import asyncio, gevent, os, threading, unittest
from sidelock import Client, LockError
both = threading.Barrier(2)
def work(first, second):
    try:
        with Client().lock(first):
            assert asyncio._get_running_loop() is None  # else Django refuses queries
            both.wait()
            with Client().lock(second, wait=30):
                return "ok"
    except LockError as error:
        return error.code
assert sorted(it.get() for it in [gevent.spawn(work, *"xy"), gevent.spawn(work, *"yx")]) == ["deadlock", "ok"]
lost = threading.Event()
held = Client().lock("parent", on_loss=lambda _: lost.set()).acquire()
if (child := os.fork()) == 0:
    with Client().lock("child"):
        os._exit(0)
assert os.waitpid(child, 0)[1] == 0 and Client().verify("parent", held.token)
Client().release(held.claim_id)
assert lost.wait(30)
election, told = Client().election("leader"), threading.Event()
with election.campaign("me", on_loss=lambda _: told.set()) as held:
    resigning = gevent.spawn(election.resign)
    assert told.wait(30) and Client().verify("leader", held.token) and not resigning.ready()
resigning.get()
with Client().lock("leader"):
    standby = gevent.spawn(lambda: unittest.TestCase().assertRaisesRegex(LockError, "withdrawn", election.campaign, "me"))
    while not Client().read("leader").queue_length:
        gevent.sleep(0.005)
    election.resign()
    standby.get()
print("done")
"""
PATCH = "from gevent import monkey; monkey.patch_all()"
AT_EXIT = """
import asyncio, atexit
async def last():
    async with sidelock.AsyncClient().lock("b"):
        print("done")
@atexit.register
def handler():
    with sidelock.Client().lock("a"):
        asyncio.run(last())
import sidelock
"""
PROGRAMS = {
    "gevent": PATCH + GEVENT,
    "gevent after the import": "import sidelock\n" + PATCH + GEVENT,
    "a greenlet that does not yield for longer than the lease": PATCH + """
from sidelock import Client
with Client().lock("a", ttl=4) as held:
    monkey.get_original("time", "sleep")(6)
    held.check()
    assert Client().verify("a", held.token)
print("done")
""",
    "a grant that expires behind a busy event loop": """
import asyncio, sidelock
async def main():
    blocking = sidelock.Client()
    first = blocking.lock("a").acquire()
    waiter = asyncio.create_task(sidelock.AsyncClient().lock("a", wait=60, ttl=3).acquire())
    while not blocking.read("a").queue_length:
        await asyncio.sleep(0.005)
    first.release()
    with blocking.lock("a", wait=60) as between:  # blocks the loop until the waiter's grant has expired
        pass
    assert (await waiter).token > between.token
    print("done")
asyncio.run(main())
""",
    "exit handler": AT_EXIT,
    "no new threads, as at exit since Python 3.12": AT_EXIT + """
import threading
def refuse(_):
    raise RuntimeError
threading.Thread.start = refuse
""",
    "busy executor": """
import asyncio, concurrent.futures, os, threading, sidelock
async def main():
    loop, end = asyncio.get_running_loop(), threading.Event()
    loop.set_default_executor(concurrent.futures.ThreadPoolExecutor(1))
    loop.run_in_executor(None, end.wait)
    async with sidelock.AsyncClient(os.environ["SIDELOCK_URL"].replace("127.0.0.1", "localhost")).lock("a"):
        print("done")
    end.set()
asyncio.run(main())
""",
    "decorated before a fork": """
import os, sidelock
view = sidelock.Client().lock("a")(lambda: 7)
view()
if (child := os.fork()) == 0:
    os._exit(view())
assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == view()
print("done")
""",
}


@pytest.mark.parametrize("name", PROGRAMS)
def test_takes_locks(name, sidelock_url):
    done = subprocess.run([sys.executable, "-B", "-c", PROGRAMS[name]], capture_output=True, text=True, timeout=120)
    assert (done.returncode, done.stdout) == (0, "done\n"), done.stderr
    assert "Traceback" not in done.stderr


@pytest.mark.parametrize("has_threads", [0, 1])
def test_warns_of_uwsgi_without_threads(url, has_threads):
    program = f"""if True:
        import sys, types, sidelock
        sys.modules["uwsgi"] = types.SimpleNamespace(has_threads={has_threads})
        sidelock.Client({url!r}).try_lock("a").release()"""
    done = subprocess.run([sys.executable, "-B", "-c", program], capture_output=True, text=True, timeout=120, check=True)
    assert ("--enable-threads" in done.stderr) == (not has_threads)
