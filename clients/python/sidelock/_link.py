"""Everything that the clients of one process share for one sidecar."""

import atexit
import os
from typing import NamedTuple

from ._cleanup import Cleanup
from ._keeper import Keeper
from ._latch import Latch
from ._pool import Pool
from ._sidecar import Sidecar
from ._threads import warn_if_disabled
from ._wait import Wait


class Withdrawal(NamedTuple):
    """A cancelled wait, until its claim is deleted."""

    done: Latch
    thread: int
    overdue_at: float  # its event loop may have stopped


class Link:
    def __init__(self, sidecar: Sidecar) -> None:
        warn_if_disabled()
        self.url = sidecar.url.rstrip("/")
        self.pool = Pool(sidecar)
        self.keeper = Keeper(self.pool)
        self.cleanup = Cleanup(self.pool)
        self.withdrawals: dict[str, Withdrawal] = {}  # by lock, the last one
        self.waits_in_test: dict[Wait, str | None] = {}  # each with the name of its lock, unless it has several


_links: dict[Sidecar, Link] = {}


def link_to(sidecar: Sidecar) -> Link:
    link = _links.get(sidecar)
    if link and link.pool.inherited:  # a server in C may fork without running Python's hooks
        _links.pop(sidecar, None)
        link = None
    return link or _links.setdefault(sidecar, Link(sidecar))


def links_at(url: str) -> list[Link]:
    """With any credentials."""
    return [link for link in _links.copy().values() if link.url == url and not link.pool.inherited]


def close_unused(sidecar: Sidecar) -> None:
    if (link := _links.get(sidecar)) and not link.pool.inherited:
        link.keeper.idle.close_if_unused()


@atexit.register
def _at_exit() -> None:
    """Leaves the streams open: later exit handlers may still work under a lock."""
    for link in _links.copy().values():
        link.cleanup.flush()
        link.pool.close_idle()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_links.clear)
