"""Which caller may share a reentrant claim.

The caller must have the holder's thread or task, and its context. A pool lends a thread to one job after another, often
without a new context, and generators take turns in one thread. There, the holder's frame must also be on the call stack.
"""

import contextvars
from collections.abc import Iterator
from types import FrameType
from typing import Any, Generic, TypeVar

from ._caller import current_actor
from ._connection import Json
from ._owners import holding_frame, is_on_stack

L = TypeVar("L")  # a lock object

_entries: contextvars.ContextVar[tuple["Entry[Any]", ...]] = contextvars.ContextVar("sidelock.reentry", default=())


class Entry(Generic[L]):
    """The request of one reentrant lock object. `caller` has asked for the lock."""

    def __init__(self, link: object, body: Json, caller: FrameType) -> None:
        actor = current_actor()
        self._key = (link, actor, _lock_set(body))
        self._frame = holding_frame(caller, actor)
        self._lock: L | None = None

    def holders(self) -> Iterator[L]:
        """The lock objects through which the caller already holds the same locks, innermost first."""
        for entry in reversed(_entries.get()):
            frame, lock = entry._frame, entry._lock
            if lock and entry._key == self._key and (not frame or is_on_stack(frame)):
                yield lock

    def open(self, lock: L) -> None:
        self._lock = lock
        _entries.set((*(entry for entry in _entries.get() if entry._lock), self))

    def close(self) -> None:
        self._lock = None
        self._frame = None


def _lock_set(body: Json) -> frozenset[object]:
    locks = body["locks"] if "locks" in body else [body | {"name": body["lock"]}]
    return frozenset((it["name"], it.get("mode") == "shared", it.get("permits", 1), it.get("limit")) for it in locks)
