"""Errors, and how the sidecar's answers become them."""

import json
import traceback
from typing import Any


class LockError(Exception):
    """The sidecar refused a request, or did not answer."""

    code: str
    """What to decide by: `lock-held`, `wait-timeout`, ..., and `sidecar-unreachable` if nobody answers."""
    detail: str
    """For people."""
    retryable: bool
    """Whether the same request may succeed later."""
    retry_after_ms: int | None
    """When, if that is known."""
    problem: dict[str, Any]
    """The whole answer, with more about some codes, such as the holder of the lock."""

    def __init__(
        self, code: str, detail: str = "", retryable: bool = False, problem: dict[str, Any] | None = None
    ) -> None:
        super().__init__(f"{code}: {detail}" if detail else code)
        self.code, self.detail, self.retryable, self.problem = code, detail, retryable, problem or {}
        self.retry_after_ms = self.problem.get("retry_after_ms")


class LockLost(LockError):
    """You do not hold the lock any more, or cannot be certain of it: stop the work. Its code is `claim-lost`."""

    reason: str
    """Why: a reason of the sidecar, `deadline-passed`, `not-found` (the sidecar restarted and does not know the claim),
    `forked` (only the parent process holds the lock), `released` or `resigned`."""

    def __init__(self, reason: str) -> None:
        super().__init__("claim-lost", reason)
        self.reason = reason


class NoAnswer(LockError):
    """The connection failed, or the time for the request is over."""

    timed_out = False


def no_answer(url: str, cause: Exception) -> NoAnswer:
    detail = f"no answer from a sidecar at {url} ({cause!r}): start it, or set SIDELOCK_URL"
    error = NoAnswer("sidecar-unreachable", detail, True)
    error.timed_out = isinstance(cause, TimeoutError)
    return error


def no_stream(url: str, cause: Exception) -> NoAnswer:
    detail = f"{url} accepts connections, but its event stream does not begin ({cause!r}): the sidecar hangs, or a proxy buffers it"
    error = NoAnswer("sidecar-unreachable", f"{detail}. Connect to the sidecar without a proxy", True)
    error.timed_out = True
    return error


def is_from_app(error: Exception) -> bool:
    """Whether a signal handler has raised this TimeoutError to interrupt a call, and not a socket."""
    if not isinstance(error, TimeoutError) or error.errno:
        return False
    frame, _ = list(traceback.walk_tb(error.__traceback__))[-1]
    return str(frame.f_globals.get("__name__")).partition(".")[0] not in ("sidelock", "asyncio", "gevent", "eventlet", "uvloop")


def error_of(status: int, body: bytes) -> LockError:
    try:
        problem = json.loads(body)
        code = problem["code"]
    except (ValueError, KeyError, TypeError):
        return LockError("sidecar-unreachable", f"status {status} without a problem: is this a sidecar?", status >= 500)
    if code in ("claim-lost", "not-found"):
        return LockLost(problem.get("reason", problem.get("state", code)))
    return LockError(code, problem.get("detail", ""), problem.get("retryable", False), problem)


def is_not_found(error: LockError) -> bool:
    return isinstance(error, LockLost) and error.reason == "not-found"


def end_reason(claim: dict[str, Any]) -> str | None:
    """Why a claim has ended, if it has."""
    if claim["state"] in ("queued", "granted", "jeopardy"):
        return None
    return str(claim.get("reason") or claim["state"])
