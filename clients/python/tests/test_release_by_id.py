"""A release by claim id stops a block of this process before it frees the lock."""

import asyncio
import contextlib
import threading

import pytest
from sidelock import AsyncClient, LockLost
from waits import LONG, in_thread, queued


def outcome(durable):
    return contextlib.nullcontext() if durable else pytest.raises(LockLost, match="released")


@pytest.mark.parametrize("durable", [False, True])
def test_other_thread_signals_the_block_and_waits_for_it(client, name, durable):
    told, steps = threading.Event(), []

    def follow():
        with client.lock(name, wait=LONG):
            steps.append("next")

    def release(claim_id):
        client.release(claim_id)
        return steps.copy()

    with outcome(durable), client.lock(name, durable=durable, ttl=60, on_loss=lambda _: told.set()) as held:
        successor = in_thread(follow)
        queued(client, name)
        releasing = in_thread(release, held.claim_id)
        assert told.wait(LONG)
        steps.append((held.lost.reason, client.verify(name, held.token)))
    successor.result(LONG)
    assert steps == [("released", True), "next"]
    assert releasing.result(LONG)[:1] == steps[:1]


@pytest.mark.parametrize("durable", [False, True])
@pytest.mark.parametrize("caller", ["task", "thread", "blocking call in the loop"])
def test_async_block_is_cancelled_while_it_has_the_lock(client, url, name, durable, caller):
    async def main():
        tasks, begun, steps = AsyncClient(url), asyncio.Future(), []

        async def work():
            with outcome(durable):
                async with tasks.lock(name, durable=durable, ttl=60) as held:
                    begun.set_result(held.claim_id)
                    try:
                        await asyncio.Future()
                    finally:
                        steps.append(await tasks.verify(name, held.token))

        block, claim_id = asyncio.create_task(work()), await begun
        if caller == "task":
            await tasks.release(claim_id)
        elif caller == "thread":
            await asyncio.to_thread(client.release, claim_id)
        else:
            client.release(claim_id)
        await block
        return steps

    assert asyncio.run(asyncio.wait_for(main(), LONG)) == [True]
    assert client.read(name).state == "free"


def test_block_that_waits_for_the_release_keeps_a_short_lease_until_then(client, name):
    with outcome(durable=False), client.lock(name, ttl=3) as held:
        before = held.deadline
        in_thread(client.release, held.claim_id).result(LONG)
        seen = (held.deadline > before, client.read(name).state)
    assert seen == (True, "free")


@pytest.mark.parametrize("durable", [False, True])
def test_block_frees_its_own_claim_at_once(client, name, durable):
    with outcome(durable), client.lock(name, durable=durable, ttl=60) as held:
        client.release(held.claim_id)
        seen = (held.lost.reason, client.read(name).state)
    assert seen == ("released", "free")
