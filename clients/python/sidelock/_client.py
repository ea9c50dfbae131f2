"""The clients for threads and for asyncio."""

import os
from collections.abc import Callable, Mapping
from typing import Any, Generic, Self, TypeVar, Unpack

from . import _reads
from ._address import Address
from ._durations import FOREVER, Duration, in_milliseconds
from ._election import AsyncElection, Election
from ._errors import LockLost
from ._io import ASYNCIO, BLOCKING, run
from ._lifecycle import BaseLock, Request
from ._link import close_unused
from ._lock import AsyncLock, Lock
from ._options import ApiFields, LockOptions, LockSpec, Mode, Namer, name_fields
from ._reads import LockState
from ._release_by_id import release_by_id
from ._sidecar import sidecar

L = TypeVar("L", bound=BaseLock)


class _Client(Generic[L]):
    _made: type[L]

    def __init__(
        self,
        url: str | None = None,
        token_file: str | os.PathLike[str] | None = None,
        *,
        api_token: str | None = None,
        ca_file: str | os.PathLike[str] | None = None,
        holder_info: bool | None = None,
    ) -> None:
        """`url` is `http://HOST:PORT`, `https://HOST[:PORT]` or `unix:PATH`. The default is `SIDELOCK_URL`, or else
        `http://127.0.0.1:5625`. While a test server runs, the default is that server.

        `token_file` has the token, if the sidecar requires one. The default is `SIDELOCK_API_TOKEN_FILE`. The file is read
        for each request, so you can replace the token at any time. `api_token`, or `SIDELOCK_API_TOKEN`, is the token itself.
        An option takes precedence over both variables, and otherwise the file over the token.

        With `https://`, certificate and host name are always verified: against the PEM certificates in `ca_file` or
        `SIDELOCK_API_CA_FILE`, or else against the system's roots.

        `holder_info=False`, or `SIDELOCK_HOLDER_INFO=0`, keeps program, process id, thread and call site out of claims.

        Clients are cheap, and closing them is optional: all clients of a process share their connections to a sidecar."""
        self._address = Address(sidecar(url, token_file, api_token, ca_file), is_explicit=bool(url))
        self._holder_info = os.environ.get("SIDELOCK_HOLDER_INFO") != "0" if holder_info is None else holder_info

    def __repr__(self) -> str:
        return f"<sidelock.{type(self).__name__} {self._address.last.url}>"

    def lock(
        self,
        *locks: str | LockSpec | Namer,
        wait: Duration | None = None,
        ttl: Duration | None = None,
        mode: Mode | None = None,
        permits: int | None = None,
        limit: int | None = None,
        owner: str | None = None,
        metadata: Mapping[str, str] | None = None,
        value: str | None = None,
        priority: int | None = None,
        min_hold: Duration | None = None,
        max_hold: Duration | None = None,
        durable: bool | None = None,
        reentrant: bool = False,
        async_release: bool = False,
        on_loss: Callable[[LockLost], object] | None = None,
        **fields: Unpack[ApiFields],
    ) -> L:
        """A claim on one lock, or on several: all or nothing. It begins with `with` or `acquire`, or with each call of
        a function that it decorates. Durations are seconds or a `timedelta`.

        For a decorator, `locks` may be one function. It gets the arguments of each call, and returns a name or a list of them.

        - `wait`: how long to wait for the lock; 0 or absent tries once, and `FOREVER` has no limit.
        - `ttl`: seconds for which the lock outlives a frozen process, or a broken connection such as a restart of the sidecar.
          Your work can rely on it only for the sidecar's `--session-ttl`, so a longer pause is a loss whatever the `ttl`.
          A durable lock ends so long after its last renewal. The default is that of the lock's policy, or else 10.
        - `mode`: `exclusive`, `shared`, or `semaphore` with `limit` permits, of which this claim takes `permits`.
        - `owner`: the sequential party that this claim belongs to. Deadlocks are found between owners. By default,
          nested `with` blocks of one thread or task have the same owner.
        - `metadata`: text for people who look at the lock.
        - `value`: what others can read while you hold the lock, such as the address of a leader.
        - `priority`: 0 to 9; higher goes first.
        - `min_hold`: seconds for which the lock stays closed, even if you release it earlier.
        - `max_hold`: seconds after the grant at which the lock is lost, even if the work goes on; 0.5 to 30 days.
        - `durable`: the lock outlives this process and its sidecar. It ends with `release`, or if nobody calls `renew` in
          time; the end of a block does not release it.
        - `reentrant`: if this thread or task holds the same locks with `reentrant`, share that claim until the last release.
          In a generator, or after `acquire` outside the main thread, that holds only for code that the taker calls.
        - `async_release`: the release does not wait for the cluster. Another pod may find the lock held just afterwards, and
          the release reports only a loss that the sidecar knows of. The release of a durable lock always waits.
        - `on_loss`: called once with the LockLost: by a thread of its own, or by the event loop for an AsyncLock. It sees the
          context variables of the code that took the lock.
        - `fields`: further fields of the API, by their names there."""
        namer = locks[0] if len(locks) == 1 and callable(locks[0]) else None
        stated: dict[str, Any] = {**fields} if namer else {**fields, **name_fields(locks)}
        if durable and reentrant:
            raise ValueError("a durable lock belongs to no thread or task, so it cannot be reentrant")
        if wait == FOREVER:
            stated["wait_forever"], wait = True, None
        stated |= in_milliseconds(wait=wait, ttl=ttl, min_hold=min_hold, max_hold=max_hold)
        stated |= {"mode": mode, "permits": permits, "limit": limit, "owner": owner}
        stated |= {"metadata": metadata, "value": value, "priority": priority, "durable": durable}
        body = {name: value for name, value in stated.items() if value is not None}
        return self._made(Request(self._address.resolve, body, on_loss, reentrant, self._holder_info, async_release, namer))

    def _durable(self, claim_id: str, on_loss: Callable[[LockLost], object] | None = None) -> L:
        """The lock of a claim that somebody else may have made."""
        return self._made(Request(self._address.resolve, {"durable": True}, on_loss))._adopt(claim_id)


class AsyncClient(_Client[AsyncLock]):
    """Takes locks from one sidecar, for asyncio."""

    _made = AsyncLock

    async def try_lock(self, *locks: str | LockSpec, **options: Unpack[LockOptions]) -> AsyncLock | None:
        """Acquires with the options of `lock`, but returns None if somebody else has the lock. Release the result, or use it
        in `async with`."""
        return await self.lock(*locks, **options)._try_acquire()

    async def read(self, name: str) -> LockState:
        """Who holds the lock now, and how many wait. The read is linearizable."""
        return await _reads.read(ASYNCIO, self._address.resolve(), name)

    async def verify(self, name: str, token: int) -> bool:
        """Whether the claim with this fencing token holds the lock now."""
        return await _reads.verify(ASYNCIO, self._address.resolve(), name, token)

    def election(self, name: str) -> AsyncElection:
        """The election whose leader is the holder of the lock `name`."""
        return AsyncElection(self._address.resolve, name, self.lock)

    async def renew(
        self, claim_id: str, ttl: Duration | None = None, on_loss: Callable[[LockLost], object] | None = None
    ) -> AsyncLock:
        """Takes over a durable lock, which any process may have taken, and renews it for `ttl` seconds, or for as long as
        before. Raises LockLost if the lock was lost or released."""
        return await self._durable(claim_id, on_loss).renew(ttl)

    async def release(self, claim_id: str) -> None:
        """Gives a durable lock back, which any process may have taken. A repeat does nothing.

        A block of this process that holds the claim is stopped first, as by `AsyncLock.release`."""
        await release_by_id(self._durable(claim_id))

    async def close(self) -> None:
        """As `Client.close`. The end of `async with` on the client calls it."""
        close_unused(self._address.last)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


class Client(_Client[Lock]):
    """Takes locks from one sidecar, for threads."""

    _made = Lock

    def try_lock(self, *locks: str | LockSpec, **options: Unpack[LockOptions]) -> Lock | None:
        """Acquires with the options of `lock`, but returns None if somebody else has the lock. Release the result, or use it
        in `with`."""
        lock = self.lock(*locks, **options)
        return lock._take(lock._try_acquire())

    def read(self, name: str) -> LockState:
        """Who holds the lock now, and how many wait. The read is linearizable."""
        return run(_reads.read(BLOCKING, self._address.resolve(), name))

    def verify(self, name: str, token: int) -> bool:
        """Whether the claim with this fencing token holds the lock now."""
        return run(_reads.verify(BLOCKING, self._address.resolve(), name, token))

    def election(self, name: str) -> Election:
        """The election whose leader is the holder of the lock `name`."""
        return Election(self._address.resolve, name, self.lock)

    def renew(
        self, claim_id: str, ttl: Duration | None = None, on_loss: Callable[[LockLost], object] | None = None
    ) -> Lock:
        """Takes over a durable lock, which any process may have taken, and renews it for `ttl` seconds, or for as long as
        before. Raises LockLost if the lock was lost or released."""
        return self._durable(claim_id, on_loss).renew(ttl)

    def release(self, claim_id: str) -> None:
        """Gives a durable lock back, which any process may have taken. A repeat does nothing.

        A block of this process that holds the claim is stopped first, as by `Lock.release`."""
        run(release_by_id(self._durable(claim_id)))

    def close(self) -> None:
        """Ends the background threads and connections now, unless a claim of this process needs them. The threads also end
        by themselves, 10 seconds after the last claim.

        No lock and no wait ends, and the client stays usable. The end of `with` on the client calls this."""
        close_unused(self._address.last)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
