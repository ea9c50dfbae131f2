"""Implicit owners, between which the sidecar finds deadlocks.

Two claims may share an owner only if the first cannot be released while the second waits. The same thread is not enough:
FastAPI, for example, enters a context manager in one worker thread, leaves it in another, and reuses the first meanwhile.
So a block shares the owner only of a `with` statement that is still on its call stack.
"""

import dis
import functools
import inspect
import secrets
from collections.abc import Callable
from types import CodeType, FrameType

from ._caller import Actor

_GENERATOR = inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR
_ENTER = ("__enter__", "__aenter__")

_blocks: dict[Actor, list["Block"]] = {}


class Block:
    """A `with` statement that is running in `frame`."""

    owner: str

    def __init__(self, actor: Actor, frame: FrameType, is_held: Callable[[], bool]) -> None:
        self._actor, self._frame, self._is_held = actor, frame, is_held
        # A generator can take its lock along to another thread.
        others = [] if frame.f_code.co_flags & _GENERATOR else _blocks.get(actor, [])
        self._outer: Block | None = next((block for block in others[::-1] if block._encloses(frame)), None)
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

    def _encloses(self, frame: FrameType | None) -> bool:
        while frame and frame is not self._frame:
            frame = frame.f_back
        return frame is not None and self._is_held()


def with_statement(caller: FrameType) -> FrameType | None:
    """The frame whose `with` statement has led to this call of `__enter__`, also through the app's own context managers."""
    frame = caller
    while (back := frame.f_back) and (
        frame.f_code.co_name in _ENTER or (frame.f_code.co_flags & _GENERATOR and back.f_code.co_name in _ENTER)
    ):
        frame = back
    return frame if _enters_with(frame.f_code, frame.f_lasti) else None


@functools.lru_cache(maxsize=1024)
def _enters_with(code: CodeType, offset: int) -> bool:
    """Tells `with` from a call of `__enter__`. With unknown bytecode a deadlock is missed, but none is invented."""
    calling = ("CALL", "GET_AWAITABLE", "LOAD_CONST", "EXTENDED_ARG", "SEND")
    before = [it.opname for it in dis.get_instructions(code) if it.offset <= offset and it.opname not in calling]
    return bool(before) and before[-1] in ("BEFORE_WITH", "BEFORE_ASYNC_WITH", "LOAD_SPECIAL")
