"""Who asks for a lock: thread or task, call site, and trace."""

import asyncio
import inspect
import os
import signal
import sys
import threading
from types import FrameType
from typing import Any

from ._connection import Json

Actor = asyncio.Task[Any] | threading.Thread


def current_actor() -> Actor:
    try:
        return asyncio.current_task() or threading.current_thread()
    except RuntimeError:  # no event loop
        return threading.current_thread()


def in_signal_handler() -> bool:
    """Whether a signal handler has led to this call. Python passes each handler the frame that it interrupts."""
    if threading.current_thread() is not threading.main_thread():
        return False
    frame = sys._getframe(1)
    while interrupted := frame.f_back:
        if _is_handler(frame, interrupted):
            return True
        frame = interrupted
    return False


def _is_handler(frame: FrameType, interrupted: FrameType) -> bool:
    code = frame.f_code
    if code.co_argcount < 2 and not code.co_flags & inspect.CO_VARARGS:
        return False
    names, rest, _, values = inspect.getargvalues(frame)
    if any(name not in values for name in names):  # `del signum, frame`
        return any(getattr(signal.getsignal(number), "__code__", None) is code for number in signal.valid_signals())
    more = values.get(rest) if rest else None
    return any(it is interrupted for it in (*(values[name] for name in names), *(more if isinstance(more, tuple) else ())))


def holder_info(actor: Actor) -> Json:
    """The field `app` of a claim. It has no arguments of the program, which may be secret."""
    folder, program = os.path.split(sys.argv[0] if sys.argv else "")
    if program == "__main__.py":
        program = os.path.basename(folder)
    texts = {
        "service": os.environ.get("OTEL_SERVICE_NAME"),
        "program": "python" if program in ("", "-", "-c") else program,
        "thread": actor.get_name() if hasattr(actor, "get_name") else actor.name,  # gevent replaces the class Thread
        "call_site": _call_site(),
    }
    # File names may have lone surrogates.
    return {"pid": os.getpid(), **{name: text[:128].encode(errors="replace").decode() for name, text in texts.items() if text}}


def app_frame() -> FrameType:
    """The frame that has called this package."""
    frame = sys._getframe(1)
    while frame.f_back and str(frame.f_globals.get("__name__")).startswith("sidelock."):
        frame = frame.f_back
    return frame


def _call_site() -> str | None:
    frame: FrameType | None = sys._getframe(1)
    while frame and str(frame.f_globals.get("__name__")).startswith(("sidelock.", "contextlib", "asyncio.")):
        frame = frame.f_back
    return f"{os.path.basename(frame.f_code.co_filename)}:{frame.f_lineno}" if frame else None


def trace_headers() -> str:
    """The W3C headers of the current OpenTelemetry span. An app that has not imported OpenTelemetry has no span."""
    current_span = getattr(sys.modules.get("opentelemetry.trace"), "get_current_span", None)
    if not current_span or not (span := current_span().get_span_context()).is_valid:
        return ""
    headers = f"traceparent: 00-{span.trace_id:032x}-{span.span_id:016x}-{span.trace_flags:02x}\r\n"
    state = span.trace_state.to_header() if span.trace_state else ""
    return f"{headers}tracestate: {state}\r\n" if state and state.isprintable() else headers
