"""A waiting call gets its response on the stream."""

import asyncio
import contextlib
import re
import socket
import subprocess
import sys
import threading
import time
import timeit

import pytest
from relay import Relay, response
from sidelock import FOREVER, AsyncClient, Client, LockError, _outcomes
from sidelock._claim import Claim
from sidelock._cleanup import Cleanup
from sidelock._keeper import Keeper
from sidelock._log import _warned_at
from sidelock._outage import Outage
from waits import LONG, eventually, in_thread, queued

NOT_FOUND = response(404, '{"code": "not-found", "retryable": false, "trace_id": "ab"}')


def claim_ids(relay):
    return [found[1] for head in relay.heads if (found := re.match(r"PUT /v1/claims/(\w+)", head))]


def count_202(relay):
    accepted = []
    relay.hold_response = lambda data: accepted.append(data) if data.startswith(b"HTTP/1.1 202") else None
    return accepted


def test_outcome_may_overtake_its_202(client, url, name, monkeypatch):
    held, accepted, delivered, deliver = client.lock(name).acquire(), threading.Event(), threading.Event(), _outcomes.Outcomes.deliver
    monkeypatch.setattr(_outcomes.Outcomes, "deliver", lambda *it: (deliver(*it), delivered.set()))
    with Relay(url) as relay:
        relay.hold_response = lambda data: data.startswith(b"HTTP/1.1 202") and (accepted.set() or delivered)
        waiter = in_thread(Client(relay.url).lock(name, wait=FOREVER).acquire)
        assert accepted.wait(LONG)
        held.release()
        waiter.result(LONG).release()
    assert delivered.is_set() and len(claim_ids(relay)) == 1


@pytest.mark.parametrize("durable", [False, True])
def test_cancellation_needs_no_delete_to_leave_the_queue(client, url, name, durable):
    async def main(relay, accepted):
        tasks = [asyncio.create_task(AsyncClient(relay.url).lock(name, wait=FOREVER, durable=durable).acquire()) for _ in range(40)]
        await asyncio.to_thread(eventually, lambda: len(accepted) == len(tasks))
        await asyncio.to_thread(queued, client, name, len(tasks))
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)

    with client.lock(name), Relay(url) as relay:
        relay.intercept = lambda head: head.startswith("DELETE") and response(403)
        asyncio.run(main(relay, count_202(relay)))
        queued(client, name, 0)
    assert any(head.startswith("DELETE") for head in relay.heads)


def test_try_waits_for_a_cancellation_that_nobody_awaits(url, name, monkeypatch):
    delete = Cleanup.delete

    async def delete_late(*arguments):
        await asyncio.sleep(0.1)
        await delete(*arguments)

    async def main(relay, accepted):
        own = AsyncClient(relay.url)
        held = await own.lock(name, durable=True).acquire()
        task = asyncio.create_task(own.lock(name, wait=FOREVER).acquire())
        await asyncio.to_thread(eventually, lambda: accepted)
        monkeypatch.setattr(Cleanup, "delete", delete_late)
        began = time.monotonic()
        task.cancel()
        await held.release()
        with contextlib.suppress(LockError):  # on a busy machine, the try gives up on the cancellation
            await (await own.lock(name).acquire()).release()
        assert time.monotonic() - began >= 0.09
        await asyncio.wait([task])

    with Relay(url) as relay:
        asyncio.run(main(relay, count_202(relay)))


def test_try_does_not_wait_for_a_withdrawal_that_cannot_go_on(url, name, monkeypatch):
    async def never_delete(*_):
        await asyncio.Event().wait()

    async def cancel_a_wait(relay, accepted):
        task = asyncio.create_task(AsyncClient(relay.url).lock(name, wait=FOREVER).acquire())
        await asyncio.to_thread(eventually, lambda: accepted)
        monkeypatch.setattr(Cleanup, "delete", never_delete)
        task.cancel()
        await asyncio.sleep(0)
        return task

    def quickest_try(own):
        return min(timeit.repeat(lambda: own.try_lock(name), number=1, repeat=10))

    with Relay(url) as relay, Client(relay.url).lock(name), asyncio.Runner() as runner:
        task = runner.run(cancel_a_wait(relay, count_202(relay)))
        assert quickest_try(Client(relay.url)) < 0.2
        assert in_thread(lambda: quickest_try(Client(relay.url))).result(LONG) < 0.2
        assert not task.done()


def test_grant_whose_first_renewal_fails_needs_no_second_claim(client, url, name):
    held, refusals = client.lock(name).acquire(), [response(429)]
    with Relay(url) as relay:
        accepted = count_202(relay)
        relay.intercept = lambda head: head.startswith("POST /v1/claims/") and refusals and refusals.pop()
        waiter = in_thread(Client(relay.url).lock(name, wait=FOREVER, ttl=6).acquire)
        eventually(lambda: accepted)
        time.sleep(2.1)  # a third of the lease, so that the call asks for a later deadline
        held.release()
        waiter.result(LONG).release()
    assert not refusals and len(claim_ids(relay)) == 1


def test_endless_cancellations_do_not_hold_up_renewals(client, name, monkeypatch):
    send, sent = Keeper._send, []

    def send_and_cancel(keeper, client_id, field, claim_ids):
        send(keeper, client_id, field, claim_ids)
        sent.append(field)
        keeper.cancel_wait(Claim("gone", False))

    with client.lock(name, ttl=3) as lock, monkeypatch.context() as patch:
        patch.setattr(Keeper, "_send", send_and_cancel)
        eventually(lambda: sent.count("claims") >= 3)
        lock.check()
    assert "abandon" in sent


def test_waiter_keeps_its_claim_when_the_stream_is_cut(client, url, name):
    held = client.lock(name).acquire()
    with Relay(url) as relay:
        relay.change_request = lambda head: head.replace("\r\n", "\r\nVia: 1.1 relay\r\n", 1)
        accepted = count_202(relay)
        waiter = in_thread(Client(relay.url).lock(name, wait=FOREVER).acquire)
        eventually(lambda: accepted)
        relay.cut()
        eventually(lambda: len(accepted) == 2)
        held.release()
        granted = waiter.result(LONG)
        granted.release()
    assert claim_ids(relay) == [granted.claim_id] * 2


def test_connection_in_use_is_not_kept_when_its_stream_is_retired(client, url, name):
    held, accepted, retired = client.lock(name).acquire(), threading.Event(), threading.Event()
    with Relay(url) as relay:
        relay.hold_response = lambda data: data.startswith(b"HTTP/1.1 202") and (accepted.set() or retired)
        lock = Client(relay.url).lock(name, wait=FOREVER, ttl=600)
        waiter = in_thread(lock.acquire)
        assert accepted.wait(LONG)
        lock._link.keeper.retire(lock._link.keeper.streams.open_client_id())
        retired.set()
        eventually(lambda: lock._wait.io._sleeping)
        assert not lock._link.pool._idle
        held.release()
        waiter.result(LONG).release()


def test_request_blocks_at_an_older_sidecar(client, url, name):
    held = client.lock(name).acquire()
    with Relay(url) as relay:
        relay.change_request = lambda head: head.replace(", stream-outcomes", "")
        waiter = in_thread(Client(relay.url).lock(name, wait=FOREVER).acquire)
        queued(client, name)
        held.release()
        waiter.result(LONG).release()
    assert claim_ids(relay) and not any("stream-outcome=" in head for head in relay.heads)


def test_destructor_can_wait_at_the_exit(client, url, name):
    program = f"""
import os, sidelock
class Buffer:
    def __del__(self, client=sidelock.Client({url!r}), write=os.write):
        with client.lock({name!r}, wait={LONG}):
            write(1, b"flushed")
sidelock.Client({url!r}).lock({name!r} + "/before").acquire().release()
buffer = Buffer()
"""
    held = client.lock(name).acquire()
    with Relay(url) as relay:
        app = subprocess.Popen([sys.executable, "-B", "-c", program.replace(url, relay.url)], stdout=subprocess.PIPE)
        queued(client, name)
        held.release()
        assert app.communicate(timeout=LONG)[0] == b"flushed"
    assert ["stream-outcome=" in head for head in relay.heads if head.startswith("PUT")] == [True, False]


def test_field_queue_is_still_accepted(client, name):
    client.lock(name, queue=True).acquire().release()


def test_sidecar_without_streams_is_refused(url, name):
    with Relay(url) as relay, pytest.raises(LockError, match="older than 0.2.0") as refused:
        relay.intercept = lambda head: head.startswith("GET /v1/clients/") and NOT_FOUND
        Client(relay.url).lock(name, wait=FOREVER).acquire()
    assert not refused.value.retryable


def test_durable_claim_works_at_a_sidecar_without_the_stream(url, name):
    with Relay(url) as balancer:
        balancer.intercept = lambda head: "?client=" in head and NOT_FOUND
        Client(balancer.url).lock(name, durable=True, ttl=60).acquire().release()
    assert len(claim_ids(balancer)) == 2


@pytest.mark.parametrize("body", ["<html>slow down</html>", '{"code": "RATE_LIMIT"}'])
def test_429_of_a_proxy_is_an_outage(url, name, body):
    refusals = [response(429, body)] * 2
    with Relay(url) as relay:
        relay.intercept = lambda head: head.startswith("PUT") and refusals and refusals.pop()
        Client(relay.url).lock(name, wait=LONG).acquire().release()
    assert not refusals


def test_ignored_path_is_logged(url, name, caplog):
    _warned_at.clear()
    Client(f"{url}/team-a").lock(name).acquire().release()
    assert "is ignored: /team-a" in caplog.text


@pytest.mark.skipif(not hasattr(socket, "TCP_KEEPIDLE"), reason="the option has another name here")
def test_stream_notices_a_dead_peer_within_30_seconds(client, name):
    with client.lock(name) as held:
        [stream] = held._link.keeper.streams._open.values()
        option = stream.connection._socket.getsockopt
        idle, interval, count = (option(socket.IPPROTO_TCP, it) for it in (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, socket.TCP_KEEPCNT))
        assert option(socket.SOL_SOCKET, socket.SO_KEEPALIVE) and idle + interval * count < 30


@pytest.mark.parametrize(("retry_after_ms", "wait_left", "pause"), [(30_000, 60, 30), (30_000, 5, 5), (1000, 60, 0.1)])
def test_only_a_long_retry_after_of_an_overload_sets_the_pause(retry_after_ms, wait_left, pause):
    error = LockError("overloaded", "full", True, {"retry_after_ms": retry_after_ms})
    assert pause / 2 <= Outage().pause(error, wait_left, is_stale=False) <= pause
