"""A forked child neither keeps nor gives back what its parent holds, however it was forked and however it ends. Asks the sidecar in
SIDELOCK_URL, as apps do; prints the token of a lock that a child has taken for itself."""

import os
import signal
import subprocess
import sys

from sidelock import Client, LockError, LockLost

WAIT = 20  # seconds; the leases below last much longer, so what is free within that was let go

# Each holds `lock`, forks, says the child's process id once that is as it is to stay, and waits.
START = "import asyncio, multiprocessing, os, sys, threading, time\nfrom sidelock import AsyncClient, Client\n"
HOLD = START + """
with Client().lock(sys.argv[1], ttl=300):
    said = os.pipe()
    child = os.fork()
    if child == 0:
        os.write(said[1], b"!")
        {child}
    os.read(said[0], 1)
    {parent}
    print(child, flush=True)
    time.sleep(600)
"""
# The child leaves the block, but not its task: since Python 3.14, asyncio then hangs in a fork, also without Sidelock.
HOLD_ASYNC = START + """
async def hold():
    async with AsyncClient().lock(sys.argv[1], ttl=300):
        said = os.pipe()
        child = os.fork()
        if child == 0:
            os.write(said[1], b"!")
            {child}
        os.read(said[0], 1)
        {parent}
        print(child, flush=True)
        await asyncio.sleep(600)
async def main():
    try:
        await hold()
    finally:
        os._exit(0)
asyncio.run(main())
"""
MULTIPROCESSING = START + """
if __name__ == "__main__":
    held = Client().lock(sys.argv[1], ttl=300).acquire()
    child = multiprocessing.get_context("{how}").Process(target=time.sleep, args=(600,))
    child.start()
    print(child.pid, flush=True)
    time.sleep(600)
"""
# Forks while another thread waits for the lock.
WAITING = START + f"""
sys.path.append({os.path.dirname(os.path.abspath(__file__))!r})
import forks
threading.Thread(target=lambda: Client().lock(sys.argv[1], wait=600, ttl=300).acquire(), daemon=True).start()
while not forks.is_waited_for(sys.argv[1]):
    time.sleep(0.02)
child = os.fork()
if child == 0:
    time.sleep(600)
print(child, flush=True)
time.sleep(600)
"""
LIVES, ENDS = "time.sleep(600)", "os.waitpid(child, 0)"


def holder(program, lock):
    process = subprocess.Popen([sys.executable, "-B", "-c", program, lock], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
    return process, int(process.stdout.readline())


def is_held(lock):
    try:
        Client().lock(lock).acquire().release()
    except LockError as error:
        return error.code == "lock-held"
    return False


def is_waited_for(lock):
    return Client().read(lock).queue_length > 0


def leaves_the_line_with_its_parent():
    with Client().lock("forks/line"):
        parent, child = holder(WAITING, "forks/line")
        parent.kill()
        parent.wait()
    try:
        Client().lock("forks/line", wait=WAIT).acquire().release()
    finally:
        os.kill(child, signal.SIGKILL)


def frees_with_its_parent(name, program):
    parent, child = holder(program, f"forks/{name}")
    try:
        assert is_held(f"forks/{name}"), f"{name}: the parent has no lock"
        parent.kill()
        parent.wait()
        Client().lock(f"forks/{name}", wait=WAIT).acquire().release()
    finally:
        parent.kill()
        os.kill(child, signal.SIGKILL)


def leaves_its_parent_alone(name, program):
    parent, _child = holder(program, f"forks/{name}")
    try:
        assert is_held(f"forks/{name}"), f"{name}: the child has given its parent's lock back"
    finally:
        parent.kill()
        parent.wait()


def in_a_child():
    """What the objects of its parent say in a child, and that it can take locks: also through its parent's client."""
    client = Client()
    with client.lock("forks/parent") as held:
        read, write = os.pipe()
        child = os.fork()
        if child == 0:
            try:
                held.check()
            except LockLost as lost:
                assert lost.reason == "forked", lost
                held.release()
                with client.lock("forks/child") as own:
                    os.write(write, b"%d" % own.token)
            os._exit(0)
        os.close(write)
        token = os.read(read, 20)
        os.waitpid(child, 0)
        held.check()
    return int(token or 0)


def main():
    for name, program in {
        "fork": HOLD.format(child=LIVES, parent="pass"),
        "fork-async": HOLD_ASYNC.format(child=LIVES, parent="pass"),
        "multiprocessing-fork": MULTIPROCESSING.format(how="fork"),
        "multiprocessing-forkserver": MULTIPROCESSING.format(how="forkserver"),
        "multiprocessing-spawn": MULTIPROCESSING.format(how="spawn"),
    }.items():
        frees_with_its_parent(name, program)
    for end in ("sys.exit(0)", "os._exit(0)", "raise SystemError"):
        name = end.split("(")[0].replace(" ", "-")
        leaves_its_parent_alone(name, HOLD.format(child=end, parent=ENDS))
        leaves_its_parent_alone(f"{name}-async", HOLD_ASYNC.format(child=end, parent=ENDS))
    leaves_the_line_with_its_parent()
    token = in_a_child()
    assert token > 0, "a child cannot take a lock of its own"
    print("token", token)


if __name__ == "__main__":
    main()
