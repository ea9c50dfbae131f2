"""Distributed locks from the Sidelock sidecar on this host.

    from sidelock import Client

    with Client().lock("orders/42", wait=5) as held:
        save(order, token=held.token)  # the database refuses smaller tokens
        held.check()                   # raises LockLost once the lock is not certain

`Client` is for threads, `AsyncClient` for asyncio. Both hold a lock for as long as the block runs: you never renew it.

**Loss.** The lock is certain until `deadline`, which moves on while the sidecar answers. A loss is reported once: at the
deadline, or earlier if the sidecar reports it. `async with` then cancels the block and raises `LockLost`. `with` calls
`on_loss`, and raises `LockLost` from `check()` and at the end of the block.

**Retries.** A block that ends before `deadline` succeeds, and only logs a failed release. No error is `retryable` once the
work of the block has begun.

**A release or resignation from elsewhere** is reported like a loss. A running block keeps the lock until it ends, and does
not fail for that.

**A frozen process** loses its locks within their `ttl` or the sidecar's `--session-ttl`, whichever is shorter. So does one
whose C code keeps the interpreter lock for that long.

**Restart of the sidecar.** The lock stays yours if the sidecar has a state directory and is back before the deadline.

**Forks** (`os.fork`, multiprocessing, the workers of gunicorn) do not share the locks of their parent. In the child,
`release` and the end of the block do nothing, and `check()` raises `LockLost`. The child can take locks of its own.

**Background threads** end 10 seconds after the last claim, or at `Client.close`.

**Units** are seconds or `timedelta`; a name that ends in `_ms` means milliseconds. `deadline` is a time of `time.monotonic()`.
"""

from typing import TYPE_CHECKING

from ._client import AsyncClient, Client
from ._durations import FOREVER
from ._election import AsyncElection, Election
from ._errors import ClaimSummary, LockError, LockLost
from ._lock import AsyncLock, Lock, current_lock
from ._options import LockSpec
from ._reads import Holder, LockState

__all__ = [
    "FOREVER", "AsyncClient", "AsyncElection", "AsyncLock", "ClaimSummary", "Client", "Election", "Holder", "Lock", "LockError",
    "LockLost", "LockSpec", "LockState", "current_lock",
]

if TYPE_CHECKING:  # with `__getattr__`, type checkers would accept every name
    __version__: str
else:

    def __getattr__(name: str) -> str:
        if name != "__version__":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from importlib import metadata  # on demand, because the import is slow

        try:
            return metadata.version(__name__)
        except metadata.PackageNotFoundError:  # the sources are on the path, but not installed
            return "0+unknown"
