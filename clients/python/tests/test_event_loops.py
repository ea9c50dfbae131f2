"""Reading a socket in an event loop."""

import asyncio
import socket
import time

import pytest
from sidelock._io import ASYNCIO


class LoopWithoutReaders(asyncio.SelectorEventLoop):
    """As the default loop on Windows."""

    def add_reader(self, *_):
        raise NotImplementedError


@pytest.fixture(params=[asyncio.SelectorEventLoop, LoopWithoutReaders])
def loop(request):
    with asyncio.Runner(debug=True, loop_factory=request.param) as runner:
        yield runner.get_loop()


@pytest.fixture
def sockets():
    ours, theirs = socket.socketpair()
    with ours, theirs:
        yield ours, theirs


@pytest.mark.parametrize("timeout", [None, 60])
def test_read_waits_for_late_bytes(loop, sockets, timeout):
    loop.call_later(0.02, sockets[1].send, b"late")
    assert loop.run_until_complete(ASYNCIO.receive(sockets[0], timeout)) == b"late"


@pytest.mark.parametrize(("timeout", "limit"), [(0.02, None), (None, 0.02)])
def test_read_that_times_out_or_is_cancelled_leaves_the_socket_alone(loop, sockets, timeout, limit):
    with pytest.raises(TimeoutError):
        loop.run_until_complete(asyncio.wait_for(ASYNCIO.receive(sockets[0], timeout), limit))
    assert not loop.remove_reader(sockets[0])


def test_bytes_that_arrive_behind_a_busy_loop_are_no_timeout(sockets):
    async def main():
        read = asyncio.create_task(ASYNCIO.receive(sockets[0], 0.05))
        for _ in range(2):
            await asyncio.sleep(0)
        sockets[1].send(b"in time")
        time.sleep(0.1)
        return await read

    assert asyncio.run(main()) == b"in time"
