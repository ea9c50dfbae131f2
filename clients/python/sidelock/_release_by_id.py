"""A release by claim id. If this process holds the claim, that is a release from elsewhere."""

import asyncio

from ._caller import current_actor, in_signal_handler
from ._clock import monotonic
from ._errors import LockLost
from ._io import BLOCKING, IO, run
from ._lifecycle import WORK_WAIT_MAX, BaseLock, in_block
from ._sidecar import claim_path
from ._threads import spawn
from ._work import Work


async def release_by_id(adopted: BaseLock) -> None:
    """`adopted` is a lock object of the caller's kind that has nothing but the id."""
    blocks = {
        lock: work
        for lock in in_block.copy()
        if lock.claim_id == adopted.claim_id and (work := lock._work) and not lock._is_parents()
    }
    own = {lock for lock, work in blocks.items() if work.is_done_by_caller() and not in_signal_handler()}
    others = {lock: work for lock, work in blocks.items() if lock not in own}
    for lock in blocks:
        _stop(lock, is_own=lock in own)
    if claim := adopted._link.keeper.bound(adopted.claim_id):
        claim.release_by_id()
    caller_blocks, works = adopted._io is BLOCKING, [*others.values()]
    if any(lock._deliverer is current_actor() or work.is_held_up_by_caller(caller_blocks) for lock, work in others.items()):
        return _release_later(adopted, works)  # a wait would only delay the end of the work
    try:
        await _wait_for(adopted._io, works)
    except asyncio.CancelledError:  # the cancellation of a block reaches the tasks that it awaits
        _release_later(adopted, works)
        raise
    await adopted._release()


def _stop(lock: BaseLock, is_own: bool) -> None:
    if not lock._claim.durable:
        lock._claim.release_by_id()
    elif is_own:  # `check` fails from now on, but the block is not cancelled
        lock._reported = lock._reported or LockLost("released")
    else:
        lock._request_stop("released")


async def _wait_for(io: IO, works: list[Work]) -> None:
    until = monotonic() + WORK_WAIT_MAX
    for work in works:
        await io.wait(work.ended, max(until - monotonic(), 0))


def _release_later(adopted: BaseLock, works: list[Work]) -> None:
    def release() -> None:
        run(_wait_for(BLOCKING, works))
        adopted._link.cleanup.delete_later(claim_path(adopted.claim_id))

    spawn("release", release)
