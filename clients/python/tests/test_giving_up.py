"""What is special in Python when an app gives up. clients/conformance has the usual ways."""

import asyncio
import socket

import pytest
from sidelock import AsyncClient, LockError
from waits import LONG, in_thread, queued


def test_release_ends_the_wait_of_another_thread(client, name):
    with client.lock(name):
        lock = client.lock(name, wait=LONG)
        waiting = in_thread(lock.acquire)
        queued(client, name)
        lock.release()
        assert waiting.exception(LONG).code == "claim-withdrawn"
        queued(client, name, 0)


def test_release_at_any_moment_of_a_wait_leaves_no_lock(url, name):
    async def main():
        tasks = AsyncClient(url)
        for turns in range(1, 30):
            lock = tasks.lock(name, wait=LONG, ttl=3600)
            waiting = asyncio.create_task(lock.acquire())
            for _ in range(turns * turns):
                await asyncio.sleep(0)
            await lock.release()
            with pytest.raises(LockError, match="claim-withdrawn|released"):
                (await waiting).check()
        async with tasks.lock(name, wait=LONG):
            pass

    asyncio.run(main())


def test_errors_that_leave_no_work_behind_report_nothing(client, name):
    def read_from_a_silent_socket():
        first, second = socket.socketpair()
        with first, second:
            first.settimeout(0.001)
            first.recv(1)

    reports = []
    for work in (read_from_a_silent_socket, lambda: in_thread(read_from_a_silent_socket).result(LONG), lambda: {}["key"]):
        with pytest.raises((TimeoutError, KeyError)), client.lock(name, on_loss=reports.append) as held:
            work()
        assert held.lost is None
    assert not reports
