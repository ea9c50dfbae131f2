"""Lets tests take turns at a `sidelock dev` that is already running."""

import contextlib
import threading
from collections.abc import Iterator

from ._client import Client
from ._clock import monotonic
from ._dev_routes import NoDevRoutes, opened
from ._errors import LockError, LockLost
from ._io import BLOCKING, run
from ._link import link_to
from ._sidecar import lock_path, sidecar

TURN = "sidelock-test/turn"
# Seconds.
_TURN_WAIT_MAX = 300
_CLEAR_MAX = 30

_threads_with_turn: set[threading.Thread] = set()


@contextlib.contextmanager
def turn_at(url: str) -> Iterator[None]:
    """Waits until no other test uses the server, and frees the locks that earlier tests have left."""
    if not url.startswith("http://"):
        raise _failure(url, "the address must be http://HOST:PORT")
    thread = threading.current_thread()
    if thread in _threads_with_turn:
        raise _failure(url, "cannot provide a second server while the first is in use; share the first, or unset the variable")
    with contextlib.ExitStack() as stack:
        try:
            stack.enter_context(opened(url, "POST", "turn"))
        except NoDevRoutes:
            _take_turn_at_old_server(url, stack)
        except OSError as error:
            raise _failure(url, f"sidecar-unreachable: {error}") from error
        except RuntimeError as error:
            raise _failure(url, str(error)) from error
        _threads_with_turn.add(thread)
        stack.callback(_threads_with_turn.discard, thread)
        yield


def _take_turn_at_old_server(url: str, stack: contextlib.ExitStack) -> None:
    """From 0.5.0 on, the server takes these steps."""
    try:
        client = Client(url)
        if not (turn := client.try_lock(TURN, wait=_TURN_WAIT_MAX)):
            raise _failure(url, f"another test has kept the server for {_TURN_WAIT_MAX} s; see `sidelock locks why {TURN}`")
        stack.enter_context(contextlib.suppress(LockLost))  # a debugger may freeze the test
        stack.callback(turn.release)
        if [holder.identity for holder in client.read(TURN).holders] != ["dev"]:
            raise _failure(url, "tests break all locks, so this must be a `sidelock dev` with one node and one sidecar")
        _break_other_locks(url)
    except LockError as error:
        raise _failure(url, f"cannot use this server: {error}") from error


def _break_other_locks(url: str) -> None:
    pool = link_to(sidecar(url, None)).pool
    until = monotonic() + _CLEAR_MAX
    # In rounds, because a break grants the lock to the next waiter, and the list has only one page.
    while names := [it["name"] for it in run(pool.request(BLOCKING, "GET", "/v1/locks"))["items"] if it["name"] != TURN]:
        if monotonic() > until:
            raise _failure(url, f"cannot free the lock {names[0]!r}; stop the program that keeps taking it")
        for name in names:
            run(pool.request(BLOCKING, "POST", f"{lock_path(name)}/break", {"reason": "a new test begins", "force": True}))


def _failure(url: str, text: str) -> RuntimeError:
    return RuntimeError(f"SIDELOCK_TEST_URL={url}: {text}")
