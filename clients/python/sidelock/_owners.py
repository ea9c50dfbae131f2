"""Implicit owners, between which the sidecar finds deadlocks.

Two claims may share an owner only if the first cannot be released while the second waits. The same thread is not enough:
FastAPI, for example, enters a context manager in one worker thread, leaves it in another, and reuses the first meanwhile.
So a block shares the owner only of a `with` statement that is still on its call stack.
"""

import contextlib
import inspect
import secrets
import sys
import threading
from collections.abc import Callable
from types import FrameType

from ._caller import Actor
from ._with_statements import enters_with

_GENERATOR = inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR
_ENTER = ("__enter__", "__aenter__")
_EXIT_STACK = (contextlib.ExitStack.enter_context.__code__, contextlib.AsyncExitStack.enter_async_context.__code__)

_blocks: dict[Actor, list["Block"]] = {}


class Block:
    """A `with` statement that is running in `frame`."""

    owner: str

    def __init__(self, actor: Actor, frame: FrameType, is_held: Callable[[], bool]) -> None:
        self._actor, self._frame, self._is_held = actor, frame, is_held
        # A generator can take its lock along to another thread.
        others = [] if frame.f_code.co_flags & _GENERATOR else _blocks.get(actor, [])
        self._outer: Block | None = next((block for block in others[::-1] if block._encloses_caller()), None)
        self.owner = self._outer.owner if self._outer else secrets.token_hex(16)
        _blocks.setdefault(actor, []).append(self)

    def end(self, released: bool) -> None:
        blocks = _blocks.get(self._actor, [])
        if self in blocks:
            blocks.remove(self)
        if not blocks:
            _blocks.pop(self._actor, None)
        # A claim that lingers ends by itself, so later waits must not count as keeping it.
        outer = None if released else self._outer
        while outer:
            outer.owner, outer = secrets.token_hex(16), outer._outer

    def _encloses_caller(self) -> bool:
        return is_on_stack(self._frame) and self._is_held()


def is_on_stack(wanted: FrameType) -> bool:
    frame: FrameType | None = sys._getframe(1)
    while frame and frame is not wanted:
        frame = frame.f_back
    return frame is not None


def with_statement(caller: FrameType) -> FrameType | None:
    """The frame whose `with` statement has led to this call of `__enter__`, also through the app's own context managers."""
    frame = _outside_managers(caller)
    return frame if enters_with(frame) else None


def may_move(caller: FrameType) -> bool:
    """Whether the block that `caller` begins is in a generator that anybody may resume."""
    return bool(caller.f_code.co_flags & _GENERATOR and (with_statement(caller) or caller).f_code.co_flags & _GENERATOR)


def holding_frame(caller: FrameType, actor: Actor) -> FrameType | None:
    """The frame below which code is certain to be the holder of the lock that `caller` takes. None if all of `actor` is."""
    if statement := with_statement(caller):
        return statement
    if (entering := _outside_managers(caller)).f_code in _EXIT_STACK:
        caller = entering.f_back or caller
    may_be_pooled = not hasattr(actor, "get_coro") and actor is not threading.main_thread()
    return caller if may_be_pooled or caller.f_code.co_flags & _GENERATOR else None


def _outside_managers(frame: FrameType) -> FrameType:
    while (back := frame.f_back) and (
        frame.f_code.co_name in _ENTER or (frame.f_code.co_flags & _GENERATOR and back.f_code.co_name in _ENTER)
    ):
        frame = back
    return frame
