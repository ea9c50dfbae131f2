"""A service with the Python package. ../apps.py describes its input and output."""

import asyncio
import json
import sys
import time
from typing import Any

import sidelock
from opentelemetry import trace

client = sidelock.AsyncClient()


async def claim(order: dict[str, Any], work_is_done: asyncio.Event) -> None:
    def record(event: str, **fields: object) -> None:
        print(json.dumps({"owner": order["owner"], event: time.monotonic(), **fields}), flush=True)

    def record_loss(_: sidelock.LockLost) -> None:
        record("lost", lost=min(time.monotonic(), lock.deadline))

    request = trace.SpanContext(int(order["trace_id"], 16), 1, False, trace.TraceFlags(order["is_sampled"]))
    lock = client.lock(order["lock"], owner=order["owner"], on_loss=record_loss, **order["fields"])
    record("asked")
    try:
        with trace.use_span(trace.NonRecordingSpan(request)):
            await lock.acquire()
    except sidelock.LockError as error:
        return record("decided", outcome=error.code, problem=error.problem)
    except asyncio.CancelledError:
        return record("decided", outcome="hang-up")
    record("decided", outcome="granted", claim_id=lock.claim_id, token=lock.token)
    await work_is_done.wait()
    record("ending")
    try:
        await lock.release()
    except sidelock.LockLost:
        return record("ended", end="lost")
    record("ended", end="released")


async def main() -> None:
    actions: dict[str, dict[str, Any]] = {}
    while line := await asyncio.to_thread(sys.stdin.readline):
        order = json.loads(line)
        if order["do"] == "claim":
            work_is_done = asyncio.Event()
            task = asyncio.create_task(claim(order, work_is_done))
            actions[order["owner"]] = {"release": work_is_done.set, "hang-up": task.cancel}
        else:
            actions[order["owner"]][order["do"]]()


asyncio.run(main())
