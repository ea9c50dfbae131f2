"""Errors, and how the sidecar's answers become them."""

import dataclasses
import errno
import json
import re
import traceback
from typing import Any

_FIELDS_START = '{"sidelock": ['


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
    """Whether the same call may succeed later. False once the error has left a block, because the work of that block has begun."""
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
        if isinstance(detail, str) and detail.startswith(_FIELDS_START):  # from `args`
            detail, retryable, problem = json.loads(detail)["sidelock"]
        self.detail, self.retryable, self.problem = detail, retryable, problem or {}
        self.retry_after_ms = self.problem.get("retry_after_ms")
        self.trace_id, self.holder = self.problem.get("trace_id"), _summary(self.problem.get("holder"))
        # Apps read the message from `args[0]`, and Celery rebuilds an error from its `args`. So `code` can be a whole message.
        self.code = code.removesuffix(f" (trace {self.trace_id})").removesuffix(f": {detail}")
        super().__init__(LockError.__str__(self), _fields_as_text(self))

    def __str__(self) -> str:
        message = f"{self.code}: {self.detail}" if self.detail else self.code
        return f"{message} (trace {self.trace_id})" if self.trace_id else message

    def __repr__(self) -> str:
        return f"{type(self).__name__}({str(self)!r})"

    def __reduce__(self) -> tuple[Any, ...]:
        return _unpickle, (type(self), *self.args), self.__dict__


def _fields_as_text(error: LockError) -> str:
    """Apps join `args` as text, so the fields that Celery must keep are one string."""
    return json.dumps({"sidelock": [error.detail, error.retryable, error.problem]}, default=str, skipkeys=True)


def _unpickle(kind: type[LockError], *args: object) -> LockError:
    return kind.__new__(kind, *args)  # the constructor of an app's subclass may have other parameters


class LockLost(LockError):
    """You do not hold the lock any more, or cannot be certain of it: stop the work. Its code is `claim-lost`."""

    reason: str
    """Why: a reason of the sidecar, `deadline-passed`, `not-found` (the sidecar restarted and does not know the claim),
    `forked` (only the parent process holds the lock), `released` or `resigned`."""

    def __init__(self, reason: str, trace_id: str | None = None) -> None:
        if from_args := re.fullmatch(r"claim-lost: (.*?)(?: \(trace (\w+)\))?", reason, re.DOTALL):
            reason, trace_id = from_args[1], trace_id or from_args[2]
        super().__init__("claim-lost", reason, problem={"trace_id": trace_id} if trace_id else None)
        self.reason, self.args = reason, self.args[:1]


class NoAnswer(LockError):
    """The connection failed, or the time for the request is over."""

    timed_out = False


def forbid_retry(error: BaseException | None) -> None:
    """For an error that leaves a block, with its causes: a caller who repeated the block would repeat its work."""
    pending, seen = [error], set()
    while pending:
        if (error := pending.pop()) is None or id(error) in seen:
            continue
        seen.add(id(error))
        pending += [error.__cause__, *(error.exceptions if isinstance(error, BaseExceptionGroup) else ())]
        if isinstance(error, LockError) and error.retryable:
            error.retryable, error.problem = False, error.problem | {"retryable": False}
            error.args = (error.args[0], _fields_as_text(error))


def is_early_loss(error: LockError) -> bool:
    """Whether the lock may have ended before its safe deadline, as after a forced break."""
    expiries = ("deadline-passed", "ttl-expired", "max-hold", "session-expired", "session-lost", "cluster-restored", "not-found")
    return isinstance(error, LockLost) and error.reason not in expiries


def is_out_of_files(error: Exception) -> bool:
    return isinstance(error, OSError) and error.errno in (errno.EMFILE, errno.ENFILE)


def no_answer(url: str, cause: Exception) -> NoAnswer:
    if is_out_of_files(cause):
        detail = f"cannot connect to {url} ({cause!r}): raise the limit on open files (ulimit -n), or open fewer"
    else:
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
        return error_of_problem(status, json.loads(body))
    except ValueError:
        return error_of_problem(status, None)


def error_of_problem(status: int, body: object) -> LockError:
    is_outage = status >= 500 or status == 429
    problem: dict[str, Any] = body if isinstance(body, dict) else {}
    code = problem.get("code")
    if not isinstance(code, str) or (is_outage and status != 500 and "retryable" not in problem):  # a proxy's JSON may have a code, too
        return LockError("sidecar-unreachable", f"status {status} without a problem: is this a sidecar?", is_outage)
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
