"""Threads and connections end when no claim needs them, and not before. Each program has a process of its own."""

import subprocess
import sys

import pytest

PRELUDE = """
import asyncio, os, pathlib, threading, time
import sidelock
from sidelock import AsyncClient, Client, _idle

def resources():
    sockets = [it for it in os.scandir("/proc/self/fd") if pathlib.Path(it).is_socket()]
    return len(os.listdir("/proc/self/task")), len(sockets)

def until(condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline, (resources(), threading.enumerate())
        time.sleep(0.005)

def nothing_is_left():
    until(lambda: resources() == at_start)

at_start, client = resources(), Client()
"""
NEVER_IDLE = "_idle.IDLE_MAX = 3600\n"
SOON_IDLE = "_idle.IDLE_MAX = 0.01\n"
PROGRAMS = {
    "idle": """
with client.lock("a"):
    assert resources() > at_start
nothing_is_left()
""",
    "idle after each kind of end": SOON_IDLE + """
durable = client.lock("durable", durable=True, ttl=3600).acquire()
assert client.try_lock("durable") is None
client.renew(durable.claim_id, on_loss=print).release()
never_released = client.lock("a", max_hold=0.5, ttl=1).acquire()
until(lambda: never_released.lost)
nothing_is_left()
""",
    "close": NEVER_IDLE + """
async def main():
    async with AsyncClient() as tasks, tasks.lock("a", ttl=3600):
        pass

for _ in range(2):
    with client, client.lock("a", ttl=3600):
        assert resources() > at_start
    nothing_is_left()
    asyncio.run(main())
    nothing_is_left()
""",
    "close ends no lock and no wait": NEVER_IDLE + """
granted = []
with client.lock("a") as held:
    waiter = threading.Thread(target=lambda: granted.append(client.lock("a", wait=60).acquire()))
    waiter.start()
    until(lambda: client.read("a").queue_length)
    client.close()
    assert client.verify("a", held.token)
waiter.join(60)
client.close()
assert client.verify("a", granted[0].token)
granted[0].release()
""",
    "close leaves a lost claim its lease": NEVER_IDLE + """
held = client.lock("a", ttl=3600).acquire()
held._claim.deadline = 0  # much later
assert held.lost
stream = held._link.keeper.streams.open_client_id()
client.close()
assert stream and held._link.keeper.streams.open_client_id() == stream
""",
    "new locks race with the end of the stream": "_idle.IDLE_MAX = 0.001\n" + """
streams, done = set(), threading.Event()

def close_again_and_again():
    while not done.wait(0.0005):
        client.close()

threading.Thread(target=close_again_and_again, daemon=True).start()
while len(streams) < 100:
    with client.lock("a") as held:
        streams.add(held._link.keeper.streams.open_client_id())
        assert client.verify("a", held.token)
    time.sleep(len(streams) % 4 / 1000)
done.set()
nothing_is_left()
""",
    "a fork closes only its own connections": SOON_IDLE + """
with client.lock("parent") as held:
    if (child := os.fork()) == 0:
        at_start = resources()
        client.close()
        with client.lock("child"):
            pass
        nothing_is_left()
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0 and client.verify("parent", held.token)
nothing_is_left()
""",
}
UNDER_GEVENT = SOON_IDLE + """
for _ in range(2):
    with client.lock("a", ttl=4) as held:
        monkey.get_original("time", "sleep")(5)  # only the native thread can renew
        held.check()
    nothing_is_left()
"""


def run(program):
    done = subprocess.run([sys.executable, "-B", "-c", program], capture_output=True, text=True, timeout=180)
    assert done.returncode == 0 and "Traceback" not in done.stderr, done.stderr


@pytest.mark.parametrize("name", PROGRAMS)
def test_resources_follow_the_claims(name, sidelock_url):
    run(PRELUDE + PROGRAMS[name])


def test_native_thread_under_gevent_ends_and_starts_again(sidelock_url):
    run("from gevent import monkey; monkey.patch_all()" + PRELUDE + UNDER_GEVENT)
