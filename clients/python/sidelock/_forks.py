"""Keeps the connections of a process out of its forks.

The sidecar frees a lock when the connection of its holder ends. A fork inherits the connection, and would keep it open after
the holder's death.
"""

import os
import socket
import threading
import weakref

_forking = threading.RLock()
_sockets: weakref.WeakSet[socket.socket] = weakref.WeakSet()


def new_socket(family: int) -> socket.socket:
    """A socket that no fork keeps open."""
    with _forking:
        made = socket.socket(family, socket.SOCK_STREAM)
        _sockets.add(made)
        return made


def _in_child() -> None:
    # Each socket is replaced, not closed: a close would remove it from the epoll set that both processes share, and the
    # parent would not hear of a loss any more.
    nothing = os.open(os.devnull, os.O_RDWR)
    for connection in _sockets:
        if (inherited := connection.fileno()) >= 0:
            os.dup2(nothing, inherited, inheritable=False)
    os.close(nothing)
    _sockets.clear()
    _forking.release()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_forking.acquire, after_in_parent=_forking.release, after_in_child=_in_child)
