"""Errors, and how the sidecar's answers become them."""

import dataclasses
import json
import traceback
from typing import Any


@dataclasses.dataclass(frozen=True)
class ClaimSummary:
    """A claim and the code that has made it. A field is None if it is unknown, or if access rules hide it."""

    claim_id: str | None = None
    owner: str | None = None
    identity: str | None = None
    """The host or pod of its sidecar."""
    trace_id: str | None = None
    """The trace of the request that has made the claim."""
    service: str | None = None
    program: str | None = None
    pid: int | None = None
    thread: str | None = None
    call_site: str | None = None


def _summary(claim: object) -> ClaimSummary | None:
    if not isinstance(claim, dict):
        return None
    flat = (claim.get("app") or {}) | claim
    return ClaimSummary(**{field.name: flat.get(field.name) for field in dataclasses.fields(ClaimSummary)})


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
    trace_id: str | None
    """The trace of the refused request: log it. None if the error is not an answer of the sidecar."""
    holder: ClaimSummary | None
    """With `lock-held` and `wait-timeout`: a claim that holds the lock, if the sidecar names one."""
    problem: dict[str, Any]
    """The whole answer, with more about some codes, such as the cycle of a deadlock."""

    def __init__(
        self, code: str, detail: str = "", retryable: bool = False, problem: dict[str, Any] | None = None
    ) -> None:
        self.code, self.detail, self.retryable, self.problem = code, detail, retryable, problem or {}
        self.retry_after_ms = self.problem.get("retry_after_ms")
        self.trace_id, self.holder = self.problem.get("trace_id"), _summary(self.problem.get("holder"))
        message = f"{code}: {detail}" if detail else code
        super().__init__(f"{message} (trace {self.trace_id})" if self.trace_id else message)


class LockLost(LockError):
    """You do not hold the lock any more, or cannot be certain of it: stop the work. Its code is `claim-lost`."""

    reason: str
    """Why: a reason of the sidecar, `deadline-passed`, `not-found` (the sidecar restarted and does not know the claim),
    `forked` (only the parent process holds the lock), `released` or `resigned`."""

    def __init__(self, reason: str, trace_id: str | None = None) -> None:
        super().__init__("claim-lost", reason, problem={"trace_id": trace_id} if trace_id else None)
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
        return LockLost(problem.get("reason", problem.get("state", code)), problem.get("trace_id"))
    return LockError(code, problem.get("detail", ""), problem.get("retryable", False), problem)


def is_not_found(error: LockError) -> bool:
    return isinstance(error, LockLost) and error.reason == "not-found"


def end_reason(claim: dict[str, Any]) -> str | None:
    """Why a claim has ended, if it has."""
    if claim["state"] in ("queued", "granted", "jeopardy"):
        return None
    return str(claim.get("reason") or claim["state"])
