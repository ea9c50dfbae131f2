"""Tells a `with` statement from a plain call of `__enter__`.

Only the bytecode shows the difference if the app wraps a lock in a context manager of its own. Each version of Python changes
that bytecode, so this module learns it from samples, and checks the result on others.
"""

import dis
import functools
import sys
from types import CodeType, FrameType

from ._io import run
from ._log import logger


def enters_with(frame: FrameType) -> bool:
    """Whether the call that `frame` makes now is the entry of `with` or `async with`."""
    return _ends_with(frame.f_code, frame.f_lasti, _patterns())


@functools.lru_cache(maxsize=1024)
def _ends_with(code: CodeType, offset: int, patterns: tuple[str, ...]) -> bool:
    return bool(patterns) and _names(_instructions(code, offset)).endswith(patterns)


def _instructions(code: CodeType, last_offset: int) -> list[dis.Instruction]:
    return [it for it in dis.get_instructions(code) if it.offset <= last_offset and it.opcode != dis.EXTENDED_ARG]


def _names(instructions: list[dis.Instruction]) -> str:
    return "".join(f" {it.opname}" for it in instructions)


class _Probe:
    """A context manager that records where it is entered."""

    def __init__(self) -> None:
        self.marker = self
        self.places: list[tuple[CodeType, int]] = []

    def __enter__(self) -> None:
        self._record(sys._getframe(1))

    async def __aenter__(self) -> None:
        self._record(sys._getframe(1))

    def __exit__(self, *_: object) -> None: ...

    async def __aexit__(self, *_: object) -> None: ...

    def _record(self, caller: FrameType) -> None:
        self.places.append((caller.f_code, caller.f_lasti))


async def _enter_in_each_way(samples: _Probe, statements: _Probe, calls: _Probe) -> None:
    with samples.marker, statements as _:
        calls.marker.__enter__()
        _Probe.__enter__(calls.marker)
    async with samples.marker, statements as _:
        await calls.marker.__aenter__()
        await _Probe.__aenter__(calls.marker)


def _after_marker(code: CodeType, offset: int) -> str:
    instructions = _instructions(code, offset)
    marker = max((index for index, it in enumerate(instructions) if it.argval == "marker"), default=0)
    return _names(instructions[marker + 1 :])


@functools.cache
def _patterns() -> tuple[str, ...]:
    """The instructions between the expression of a `with` and its entry. Without any, deadlocks are missed, but none is invented."""
    samples, statements, calls = _Probe(), _Probe(), _Probe()
    run(_enter_in_each_way(samples, statements, calls))
    patterns = tuple(_after_marker(*place) for place in samples.places)
    if all(_ends_with(*place, patterns) == (probe is statements) for probe in (statements, calls) for place in probe.places):
        return patterns
    logger.warning(
        "sidelock: cannot recognise `with` statements on Python %s, so deadlocks of nested blocks go undetected: "
        "upgrade this package, or set the option `owner`",
        sys.version.split()[0],
    )
    return ()
