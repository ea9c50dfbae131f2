"""How a loss ends a block, with threads and with asyncio. Asks the sidecar in SIDELOCK_URL; prints the token of a lock."""

import asyncio
import threading

from sidelock import AsyncClient, AsyncLock, Client, Lock, LockLost

LONG = 20  # seconds; a loss is reported long before


async def lose(held: AsyncLock | Lock) -> None:
    """Ends the claim as if somebody else had its id."""
    await AsyncClient().release(held.claim_id)


async def cancels_the_block() -> None:
    try:
        async with AsyncClient().lock("losses/cancels") as held:
            await lose(held)
            await asyncio.sleep(LONG)
            raise AssertionError("the block went on")
    except LockLost as lost:
        assert lost.reason == "released", lost
    assert not asyncio.current_task().cancelling()


async def leaves_other_cancellations_alone() -> None:
    for lost in (False, True):
        try:
            async with asyncio.timeout(None) as scope, AsyncClient().lock("losses/timeout") as held:
                held._on_loss = lambda _, scope=scope: scope.reschedule(0)
                await lose(held) if lost else scope.reschedule(0)
                await asyncio.sleep(LONG)
        except (TimeoutError, LockLost):
            pass
        assert not asyncio.current_task().cancelling(), "a cancellation is left over"
        # After a loss, the timeout also cancels the release, which then goes on in the background.
        async with AsyncClient().lock("losses/timeout", wait=5 if lost else 0):
            pass  # it was given back


async def keeps_the_error_of_the_block() -> None:
    try:
        async with AsyncClient().lock("losses/error") as held:
            try:
                await lose(held)
                await asyncio.sleep(LONG)
            finally:
                raise KeyError
    except KeyError:
        pass


def calls_back_and_raises_at_the_end() -> int:
    told = threading.Event()
    try:
        with Client().lock("losses/threads", on_loss=lambda _: told.set()) as held:
            Client().release(held.claim_id)
            assert told.wait(LONG), "nothing was reported"
            try:
                held.check()
            except LockLost:
                pass
            else:
                raise AssertionError("the check passed")
        raise AssertionError("the end of the block said nothing")
    except LockLost:
        return held.token


def can_be_acquired_once() -> None:
    lock = Client().lock("losses/once")
    lock.acquire().release()
    try:
        lock.acquire()
    except RuntimeError:
        return
    raise AssertionError("acquired twice")


asyncio.run(cancels_the_block())
asyncio.run(leaves_other_cancellations_alone())
asyncio.run(keeps_the_error_of_the_block())
can_be_acquired_once()
print("token", calls_back_and_raises_at_the_end())
