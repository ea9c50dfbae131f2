"""An app's tests may freeze or move the clock. That costs no lock, and hides no loss."""

import asyncio
import subprocess
import sys
import threading

import freezegun
import pytest
import time_machine
from sidelock import AsyncClient, LockError, LockLost
from waits import LONG

LEASE = 3  # seconds
LIBRARIES = {
    "freezegun": (lambda: freezegun.freeze_time("2024-02-29"), "tick"),
    "time-machine": (lambda: time_machine.travel("2024-02-29", tick=False), "shift"),
}


@pytest.mark.parametrize("library", LIBRARIES)
def test_lock_is_kept_while_the_clock_stands_and_jumps(client, name, library):
    freeze, move = LIBRARIES[library]
    with client.lock(f"{name}/before") as before, freeze() as clock, client.lock(name, ttl=LEASE) as held:
        getattr(clock, move)(3600)
        with pytest.raises(LockError, match="wait-timeout"):
            client.lock(name, wait=1.5 * LEASE).acquire()
        before.check()
        held.check()


def test_task_keeps_its_lock_while_the_clock_jumps(url, name):
    async def main(clock):
        async with AsyncClient(url).lock(name) as held:
            clock.tick(3600)
            held.check()
            assert await AsyncClient(url).verify(name, held.token)

    with freezegun.freeze_time("2024-02-29") as clock:
        asyncio.run(main(clock))


def test_deadline_passes_while_the_clock_stands(client, name):
    told = threading.Event()
    with freezegun.freeze_time("2024-02-29"), pytest.raises(LockLost, match="deadline-passed"):
        with client.lock(name, durable=True, ttl=1, on_loss=lambda _: told.set()):  # only its deadline ends a durable lock
            assert told.wait(LONG)


def test_package_may_be_imported_while_the_clock_stands(url, name):
    program = f"""
import freezegun
with freezegun.freeze_time("2024-02-29") as clock:
    import sidelock
    with sidelock.Client({url!r}).lock({name!r}) as held:
        clock.tick(3600)
        held.check()
"""
    subprocess.run([sys.executable, "-B", "-c", program], check=True, timeout=4 * LONG)
