"""Streams that get no new claims, but must stay open for the claims that they have."""

import math
from collections.abc import Callable, Iterable
from typing import NamedTuple

from ._claim import Claim
from ._clock import monotonic
from ._connection import Connection
from ._threads import Alarm

CHECK_EVERY = 1.0  # seconds


class _Retired(NamedTuple):
    client_id: str
    connection: Connection
    was_granted: dict[Claim, bool]  # at the retirement. A renewal may have bound such a claim to the stream.


class RetiredStreams:
    """Closes each stream when no claim on it waits, is held, or has a deadline in the future."""

    def __init__(self, is_kept: Callable[[Claim], bool]) -> None:
        self._is_kept = is_kept
        self._streams: list[_Retired] = []
        self._alarm = Alarm("retired", self._close_unused)

    def add(self, client_id: str, connection: Connection, claims: Iterable[Claim]) -> None:
        self._streams.append(_Retired(client_id, connection, {claim: bool(claim.tokens) for claim in claims}))
        self._alarm.set(monotonic() + CHECK_EVERY)

    def _close_unused(self) -> float:
        for stream in self._streams.copy():
            if stream.connection.is_closed() or not self._is_needed(stream):
                stream.connection.shutdown()
                self._streams.remove(stream)
        return monotonic() + CHECK_EVERY if self._streams else math.inf

    def _is_needed(self, stream: _Retired) -> bool:
        return any(
            self._is_kept(claim) or monotonic() < claim.deadline
            for claim, was_granted in stream.was_granted.items()
            if was_granted or claim.client_id in (None, stream.client_id)
        )
