"""Callbacks see the context variables of the code that has taken their lock."""

import asyncio
import contextvars
import queue

from sidelock import AsyncClient
from waits import LONG, in_thread

tenant = contextvars.ContextVar("tenant", default="nobody")


def test_callback_of_a_thread_has_the_context_of_its_holder(client, name):
    seen = queue.SimpleQueue()

    def take(holder):
        tenant.set(holder)
        return client.lock(f"{name}/{holder}", on_loss=lambda _: seen.put(tenant.get())).acquire()

    def release(held):
        tenant.set("stranger")
        held.release()

    for holder in ("first", "second"):
        in_thread(release, in_thread(take, holder).result(LONG)).result(LONG)
        assert seen.get(timeout=LONG) == holder


def test_callback_of_a_task_has_the_context_of_its_holder(url, name):
    seen = []

    async def take():
        tenant.set("holder")
        return await AsyncClient(url).lock(name, on_loss=lambda _: seen.append(tenant.get())).acquire()

    async def main():
        held = await asyncio.create_task(take())
        tenant.set("stranger")
        await held.release()

    asyncio.run(main())
    assert seen == ["holder"]
