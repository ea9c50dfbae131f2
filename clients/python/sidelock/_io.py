"""The two ways to wait.

The protocol is written once, as coroutines that wait only through an `IO`. With `BLOCKING` they never suspend, so `run`
completes them in the calling thread, without an event loop.
"""

import asyncio
import concurrent.futures
import contextlib
import math
import socket
import threading
import time
from collections.abc import Callable, Coroutine
from typing import Any, Protocol, TypeVar, cast

from ._latch import Latch
from ._threads import spawn

T = TypeVar("T")

READ_BYTES = 16384


class IO(Protocol):
    blocks: bool

    async def send(self, to: socket.socket, data: bytes, timeout: float | None) -> None: ...

    async def receive(self, source: socket.socket, timeout: float | None) -> bytes: ...

    async def sleep(self, seconds: float) -> None: ...

    async def call(self, blocking: Callable[[], T]) -> T: ...

    async def wait(self, latch: Latch, timeout: float | None = None) -> None: ...


def _set_timeout(of: socket.socket, timeout: float | None) -> None:
    if of.gettimeout() != timeout:  # saves a system call
        of.settimeout(timeout)


class _Blocking:
    blocks = True

    async def send(self, to: socket.socket, data: bytes, timeout: float | None) -> None:
        _set_timeout(to, timeout)
        to.sendall(data)

    async def receive(self, source: socket.socket, timeout: float | None) -> bytes:
        _set_timeout(source, timeout)
        return source.recv(READ_BYTES)

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    async def call(self, blocking: Callable[[], T]) -> T:
        return blocking()

    async def wait(self, latch: Latch, timeout: float | None = None) -> None:
        # Not `concurrent.futures.wait`: a signal handler that sets the latch could find its mutex taken by this thread.
        unset = threading.Lock()
        unset.acquire()
        latch.when_set(unset.release)
        unset.acquire(timeout=-1 if timeout is None or timeout > threading.TIMEOUT_MAX else max(timeout, 0))


class _Waiter:
    """Its future returns whether it was woken within the timeout. Costs less CPU time than `asyncio.timeout`."""

    def __init__(self, loop: asyncio.AbstractEventLoop, timeout: float | None) -> None:
        self._loop = loop
        self.future: asyncio.Future[bool] = loop.create_future()
        self._timer = None if timeout is None or timeout == math.inf else loop.call_later(timeout, self.wake, False)

    def wake(self, in_time: bool = True) -> None:
        if not self.future.done():
            self.future.set_result(in_time)

    def wake_from_any_thread(self) -> None:
        if not self.future.done():
            with contextlib.suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(self.wake)

    def close(self) -> None:
        if self._timer:
            self._timer.cancel()


class _Asyncio:
    """Uses bare sockets, because a transport could not outlive its event loop in the pool."""

    blocks = False

    async def send(self, to: socket.socket, data: bytes, timeout: float | None) -> None:
        _set_timeout(to, 0)
        # Only idle connections send, so the buffer has room, and usually for everything.
        if rest := data[to.send(data) :]:
            async with asyncio.timeout(timeout):
                await asyncio.get_running_loop().sock_sendall(to, rest)

    async def receive(self, source: socket.socket, timeout: float | None) -> bytes:
        _set_timeout(source, 0)
        await asyncio.sleep(0)  # else a loop of locks whose answers are there at once would starve other tasks
        loop, in_time = asyncio.get_running_loop(), True
        while True:
            try:
                return source.recv(READ_BYTES)
            except BlockingIOError:
                if not in_time:
                    raise TimeoutError from None
            file, waiter = source.fileno(), _Waiter(loop, timeout)
            try:
                loop.add_reader(file, waiter.wake)
            except NotImplementedError:  # the default loop on Windows
                waiter.close()
                async with asyncio.timeout(timeout):
                    return await loop.sock_recv(source, READ_BYTES)
            try:
                in_time = await waiter.future
            finally:
                loop.remove_reader(file)
                waiter.close()

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def call(self, blocking: Callable[[], T]) -> T:
        """Uses a thread of its own, because the loop's executor may be busy or shut down."""
        result: concurrent.futures.Future[T] = concurrent.futures.Future()

        def work() -> None:
            if result.set_running_or_notify_cancel():
                try:
                    result.set_result(blocking())
                except Exception as error:
                    result.set_exception(error)

        return await asyncio.wrap_future(result) if spawn("connect", work) else blocking()

    async def wait(self, latch: Latch, timeout: float | None = None) -> None:
        waiter = _Waiter(asyncio.get_running_loop(), timeout)
        try:
            latch.when_set(waiter.wake_from_any_thread)
            await waiter.future
        finally:
            waiter.close()


class Interruptible:
    """An `IO` whose requests another thread, a task or a signal handler can end."""

    def __init__(self, io: IO) -> None:
        self._io, self.blocks = io, io.blocks
        self._error: Exception | None = None
        self._reading: socket.socket | None = None
        self._sleeping: Latch | None = None

    def interrupt(self, error: Exception) -> None:
        """Makes the current request, and all later ones, raise `error`, or that of an earlier call."""
        self._error = self._error or error
        if sleeping := self._sleeping:
            sleeping.set()
        if reading := self._reading:
            with contextlib.suppress(OSError):
                reading.shutdown(socket.SHUT_RDWR)

    def check(self) -> None:
        if self._error:
            raise self._error

    async def send(self, to: socket.socket, data: bytes, timeout: float | None) -> None:
        self.check()
        await self._io.send(to, data, timeout)

    async def receive(self, source: socket.socket, timeout: float | None) -> bytes:
        self._reading = source
        try:
            self.check()
            data = await self._io.receive(source, timeout)
        finally:
            self._reading = None
        self.check()  # a socket that was shut down must not return to the pool
        return data

    async def sleep(self, seconds: float) -> None:
        await self.wait(Latch(), seconds)

    async def call(self, blocking: Callable[[], T]) -> T:
        self.check()
        return await self._io.call(blocking)

    async def wait(self, latch: Latch, timeout: float | None = None) -> None:
        """An interruption sets `latch`, too."""
        self._sleeping = latch
        self.check()
        await self._io.wait(latch, timeout)
        self.check()


BLOCKING: IO = _Blocking()
ASYNCIO: IO = _Asyncio()


def run(work: Coroutine[Any, Any, T]) -> T:
    """Completes a coroutine that waits through `BLOCKING`."""
    try:
        work.send(None)
    except StopIteration as done:
        return cast(T, done.value)
    raise AssertionError("a blocking call was suspended")
