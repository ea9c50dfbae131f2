"""The names and options of a claim as callers state them."""

import difflib
import re
from collections.abc import Callable, Mapping, Sequence
from typing import Literal, NotRequired, TypedDict

from ._connection import Json
from ._durations import Duration
from ._errors import LockError, LockLost

Mode = Literal["exclusive", "shared", "semaphore"]


class LockSpec(TypedDict):
    """One lock of a claim on several, if its name alone does not say everything."""

    name: str
    mode: NotRequired[Mode]
    permits: NotRequired[int]
    limit: NotRequired[int]


Namer = Callable[..., str | LockSpec | Sequence[str | LockSpec]]


class ApiFields(TypedDict, total=False):
    """Fields of the HTTP API that a caller may state by their names there."""

    wait_ms: int | None
    wait_forever: bool | None
    ttl_ms: int | None
    default_ttl_ms: int | None
    min_hold_ms: int | None
    max_hold_ms: int | None
    implicit_owner: str | None
    app: Mapping[str, object] | None


class CampaignOptions(ApiFields, total=False):
    """The options of `Election.campaign`. `Client.lock` describes them."""

    wait: Duration | None
    ttl: Duration | None
    mode: Mode | None
    permits: int | None
    limit: int | None
    owner: str | None
    metadata: Mapping[str, str] | None
    priority: int | None
    min_hold: Duration | None
    max_hold: Duration | None
    durable: bool | None
    reentrant: bool
    async_release: bool
    on_loss: Callable[[LockLost], object] | None


class LockOptions(CampaignOptions, total=False):
    """The options of `Client.try_lock`. `Client.lock` describes them."""

    value: str | None


def name_fields(locks: Sequence[object]) -> Json:
    """The fields that name the locks of a claim."""
    if len(locks) == 1 and isinstance(locks[0], str):
        return {"lock": locks[0]}
    for lock in locks:
        if not isinstance(lock, str | Mapping):
            raise TypeError(f"each lock must be a name (str) or a LockSpec, not {lock!r}")
    return {"locks": [{"name": lock} if isinstance(lock, str) else lock for lock in locks]}


def lock_names(body: Json) -> list[str]:
    return [body["lock"]] if "lock" in body else [str(it.get("name")) for it in body.get("locks", ())]


def with_option_names(error: LockError) -> LockError:
    """Words a refusal with this package's options. Only the sidecar decides which fields exist: it may be newer."""
    if error.code != "invalid-request":
        return error
    known = LockOptions.__optional_keys__
    options = sorted(known - ApiFields.__optional_keys__)
    unknown = [name for name in error.problem.get("unknown_fields", ()) if name.isidentifier() and name not in known]
    if unknown:
        similar = difflib.get_close_matches(unknown[0], options, 1)
        advice = f"did you mean `{similar[0]}`?" if similar else f"the options are {', '.join(options)}"
        detail = f"unknown option `{unknown[0]}`: {advice}"
    elif "unknown_fields" in error.problem:  # in a LockSpec, or at a sidecar that is too old for an option
        return error
    else:
        detail = re.sub(r"`?\b(wait|ttl|min_hold|max_hold)_ms\b`?", r"`\1` (here in milliseconds)", error.detail)
    return LockError(error.code, detail, error.retryable, error.problem)
