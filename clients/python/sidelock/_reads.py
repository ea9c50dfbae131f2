"""Reads and follows locks without claiming them."""

import dataclasses

from ._connection import Connection, Json
from ._errors import LockError, is_from_app
from ._io import IO
from ._link import link_to
from ._log import warn_of_dead_connection
from ._sidecar import Sidecar, lock_path

# Seconds.
SILENCE_MAX = 15.0  # the sidecar sends a comment every 2, or every 5 before 0.5.0
RECONNECT = 0.2


@dataclasses.dataclass(frozen=True)
class Holder:
    """A claim that holds a lock."""

    token: int
    """Its fencing token."""
    mode: str
    """`exclusive`, `shared` or `semaphore`."""
    value: str | None
    """What it publishes, such as the address of a leader."""
    owner: str
    identity: str
    """The host or pod of its sidecar."""
    metadata: dict[str, str]


@dataclasses.dataclass(frozen=True)
class LockState:
    """A lock at one moment."""

    name: str
    state: str
    """`free`, `held`, or `closed` during a lock-delay."""
    holders: list[Holder]
    """Only the first ones if there are very many."""
    queue_length: int


def _holders(lock: Json) -> list[Holder]:
    return [
        Holder(it["token"], it["mode"], it.get("value"), it.get("owner", ""), it.get("identity", ""), it.get("metadata", {}))
        for it in lock["holders"]
    ]


async def read(io: IO, sidecar: Sidecar, name: str) -> LockState:
    lock = await link_to(sidecar).pool.request(io, "GET", f"{lock_path(name)}?consistency=linearizable")
    return LockState(lock["name"], lock["state"], _holders(lock), lock["queue_length"])


async def verify(io: IO, sidecar: Sidecar, name: str, token: int) -> bool:
    status = await link_to(sidecar).pool.request(io, "POST", f"{lock_path(name)}/verify", {"token": token})
    return bool(status["current"] and status["held"])


class LeaderChanges:
    """Follows the first holder of a lock. Only the first connection fails if the sidecar is away."""

    def __init__(self, io: IO, sidecar: Sidecar, name: str) -> None:
        self._io, self._sidecar, self._path = io, sidecar, f"{lock_path(name)}/events"
        self._stream: Connection | None = None
        self._last: list[tuple[int, str | None]] | None = None

    async def next(self) -> Holder | None:
        while True:
            if "holders" not in (event := await self._event()):
                continue
            leaders = _holders(event)[:1]
            if (seen := [(it.token, it.value) for it in leaders]) != self._last:
                self._last = seen
                return leaders[0] if leaders else None

    def close(self) -> None:
        if self._stream:
            self._stream.close()
            self._stream = None

    async def _event(self) -> Json:
        while True:
            try:
                self._stream = self._stream or await link_to(self._sidecar).pool.open_stream(self._io, self._path)
                return await self._stream.event(self._io, SILENCE_MAX)
            except (OSError, ValueError) as error:
                if is_from_app(error):
                    raise
                if isinstance(error, OSError):
                    warn_of_dead_connection(self._sidecar.url, error)
                self.close()
            except LockError as error:
                if not error.retryable or self._last is None:
                    raise
            await self._io.sleep(RECONNECT)
