"""Streams that get no new claims, but must stay open for the claims that they have."""

import math
from collections.abc import Callable, Iterable
from typing import NamedTuple

from ._claim import Claim
from ._clock import monotonic
from ._streams import Stream
from ._threads import Alarm

CHECK_EVERY = 1.0  # seconds


class _Retired(NamedTuple):
    stream: Stream
    was_granted: dict[Claim, bool]  # at the retirement. A renewal may have bound such a claim to the stream.


class RetiredStreams:
    """Closes each stream when no claim on it waits, is held, or has a deadline in the future."""

    def __init__(self, is_kept: Callable[[Claim], bool]) -> None:
        self._is_kept = is_kept
        self._streams: list[_Retired] = []
        self._alarm = Alarm("retired", self._close_unused)

    def add(self, stream: Stream, claims: Iterable[Claim]) -> None:
        self._streams.append(_Retired(stream, {claim: bool(claim.tokens) for claim in claims}))
        self._alarm.set(monotonic() + CHECK_EVERY)

    def _close_unused(self) -> float:
        for retired in self._streams.copy():
            if retired.stream.connection.is_closed() or not self._is_needed(retired):
                retired.stream.connection.shutdown()
                self._streams.remove(retired)
        return monotonic() + CHECK_EVERY if self._streams else math.inf

    def _is_needed(self, retired: _Retired) -> bool:
        return bool(retired.stream.outcomes.pending) or any(
            self._is_kept(claim) or monotonic() < claim.deadline
            for claim, was_granted in retired.was_granted.items()
            if was_granted or claim.client_id in (None, retired.stream.client_id)
        )
