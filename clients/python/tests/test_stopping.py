"""A release or resignation from elsewhere stops the work before it frees the lock."""

import asyncio
import contextlib
import signal
import threading

import pytest
from sidelock import AsyncClient, LockError, LockLost, current_lock
from waits import LONG, in_thread, queued


def run(coroutine):
    return asyncio.run(asyncio.wait_for(coroutine, LONG))


@pytest.mark.parametrize("form", ["campaign", "block", "durable block", "decorator"])
def test_other_thread_stops_the_work_and_waits_for_it(client, name, form):
    told, steps, election, calls = threading.Event(), [], client.election(name), []

    def follow():
        with client.lock(name, wait=LONG):
            steps.append("next")

    def end(held):
        election.resign() if form == "campaign" else held.release()
        return steps.copy()

    def work(held):
        calls.append(in_thread(follow))
        queued(client, name)
        calls.append(in_thread(end, held))
        assert told.wait(LONG)
        steps.append((held.lost.code, held.lost.reason, client.verify(name, held.token)))
        held.check()
        steps.append("went on")

    options = {"on_loss": lambda _: told.set(), "durable": form == "durable block"}
    if form == "decorator":
        client.lock(name, **options)(lambda: work(current_lock()))()
    else:
        with election.campaign("me", **options) if form == "campaign" else client.lock(name, **options) as held:
            work(held)
    _, seen_by_caller = (call.result(LONG) for call in calls)
    assert steps == [("claim-lost", "resigned" if form == "campaign" else "released", True), "next"]
    assert seen_by_caller[:1] == steps[:1]


@pytest.mark.parametrize("form", ["campaign", "block", "decorator"])
def test_other_task_cancels_the_work_and_waits_for_it(client, url, name, form):
    async def main():
        tasks, begun, steps = AsyncClient(url), asyncio.Future(), []
        election = tasks.election(name)

        async def work(held):
            begun.set_result(held)
            try:
                await asyncio.Future()
            finally:
                steps.append(await tasks.verify(name, held.token))

        async def lead():
            if form == "decorator":
                await tasks.lock(name)(lambda: work(current_lock()))()
            else:
                async with await election.campaign("me") if form == "campaign" else tasks.lock(name) as held:
                    await work(held)
            return asyncio.current_task().cancelling()

        leader = asyncio.create_task(lead())
        held = await begun
        await (election.resign() if form == "campaign" else held.release())
        assert (steps, client.read(name).state, await leader) == ([True], "free", 0)

    run(main())


@pytest.fixture
def short_wait(monkeypatch):
    for module in ("_lifecycle", "_lock"):
        monkeypatch.setattr(f"sidelock.{module}.WORK_WAIT_MAX", 0.05)


@pytest.mark.parametrize("form", ["campaign", "block", "durable block"])
def test_block_that_waits_for_the_releasing_thread_ends(client, name, form, short_wait):
    election = client.election(name)

    def follow():
        with client.lock(name, wait=LONG):
            return held.lost.reason

    with election.campaign("me") if form == "campaign" else client.lock(name, durable=form == "durable block") as held:
        follower = in_thread(follow)
        queued(client, name)
        in_thread(election.resign if form == "campaign" else held.release).result(LONG)
        seen = follower.result(LONG)
    assert seen == ("resigned" if form == "campaign" else "released")


@pytest.mark.parametrize("caller", ["other task", "cancelled task", "work"])
def test_task_that_outlasts_the_wait_loses_its_lock(url, name, caller, short_wait):
    async def main():
        tasks = AsyncClient(url)
        election = tasks.election(name)

        async def follow():
            async with tasks.lock(name, wait=LONG):
                return held.lost.reason

        async with await election.campaign("me") as held:
            follower = asyncio.create_task(follow())
            call = election.resign() if caller == "work" else asyncio.create_task(election.resign())
            with pytest.raises(asyncio.CancelledError):
                await (asyncio.shield(call) if caller == "other task" else call)
                await asyncio.Future()
            if caller == "other task":
                await call
            seen = await follower
        assert seen == "resigned"

    run(main())


def test_call_that_cannot_wait_frees_the_lock_later(client, name, short_wait):
    with client.lock(name) as held, on_signal(lambda *_: held.release()):
        signal.raise_signal(signal.SIGUSR1)
        in_thread(lambda: client.lock(name, wait=LONG).acquire().release()).result(LONG)
        assert held.lost.reason == "released"


def test_release_after_a_loss_raises_it_in_both_threads(client, name, short_wait):
    with pytest.raises(LockLost, match="deadline-passed"), client.lock(name) as held:
        held._claim.deadline = 0  # much later
        error = in_thread(held.release).exception(LONG)
    assert error.reason == "deadline-passed"


def test_without_a_block_the_callback_runs_before_the_release(client, name):
    seen, election = [], client.election(name)

    def on_loss(lost):
        seen.append((lost.reason, client.verify(name, held.token)))

    held = election.campaign("me", on_loss=on_loss)
    in_thread(election.resign).result(LONG)
    assert (seen, client.read(name).state) == ([("resigned", True)], "free")
    held.release()


def test_own_release_calls_no_callback(client, name):
    election = client.election(name)
    with client.lock(name, on_loss=print) as in_block:
        in_block.release()
        assert client.read(name).state == "free"
    plain = client.lock(name, on_loss=print).acquire()
    plain.release()
    term = election.campaign("me", on_loss=print)
    election.resign()
    assert [held.lost for held in (in_block, plain, term)] == [None] * 3
    with pytest.raises(LockLost, match="released"):
        plain.check()


@contextlib.contextmanager
def on_signal(handler):
    before = signal.signal(signal.SIGUSR1, handler)
    try:
        yield
    finally:
        signal.signal(signal.SIGUSR1, before)


@pytest.mark.parametrize("caller", ["work", "callback", "resigning handler", "releasing handler", "handler without arguments"])
def test_call_from_inside_leaves_the_release_to_the_block(client, name, caller):
    told, election = threading.Event(), client.election(name)

    def on_loss(_):
        if caller == "callback":
            election.resign()
        told.set()

    def without_arguments(number, frame):
        del number, frame
        held.release()

    handlers = {"releasing handler": lambda *_: held.release(), "handler without arguments": without_arguments}
    with election.campaign("me", on_loss=on_loss) as held, on_signal(handlers.get(caller, lambda _n, _f: election.resign())):
        signal.raise_signal(signal.SIGUSR1) if "handler" in caller else election.resign()
        assert told.wait(LONG)
        assert client.verify(name, held.token)
    assert client.read(name).state == "free"


def test_child_task_can_resign_for_its_block(client, url, name):
    async def main():
        election = AsyncClient(url).election(name)

        async def child():
            await election.resign()

        async with await election.campaign("me"), asyncio.TaskGroup() as children:
            children.create_task(child())
            await asyncio.Future()

    run(main())
    assert client.read(name).state == "free"


def test_release_frees_the_lock_of_a_suspended_generator(client, name, short_wait):
    def dependency():
        with client.lock(name) as held:
            yield held

    generator = dependency()
    held = in_thread(next, generator).result(LONG)
    in_thread(held.release).result(LONG)
    assert held.lost and client.read(name).state == "free"
    next(generator, None)


def test_release_of_the_outer_block_stops_the_inner_one(client, name):
    told = threading.Event()
    with client.lock(name, reentrant=True) as outer:
        with client.lock(name, reentrant=True, on_loss=lambda _: told.set()) as inner:
            release = in_thread(outer.release)
            assert told.wait(LONG)
            inner.check()
        pytest.fail("the outer block went on")
    release.result(LONG)
    assert client.read(name).state == "free"


def test_stopped_block_still_fails_for_a_loss_or_its_own_error(client, name):
    election = client.election(name)
    with pytest.raises(KeyError), election.campaign("me"):
        election.resign()
        raise KeyError
    with pytest.raises(LockLost, match="deadline-passed"), election.campaign("me") as held:
        election.resign()
        held._claim.deadline = 0  # much later


def test_resign_withdraws_a_waiting_thread(client, name):
    election = client.election(name)
    with client.lock(name):
        campaign = in_thread(election.campaign, "me")
        queued(client, name)
        with pytest.raises(RuntimeError, match="resign first"):
            election.campaign("again")
        election.resign()
        error = campaign.exception(LONG)
        assert (error.code, error.retryable) == ("campaign-withdrawn", False)
        queued(client, name, 0)
    with election.campaign("later") as held:
        with pytest.raises(RuntimeError, match="resign first"):
            election.campaign("again")
        held.check()


def test_signal_handler_withdraws_the_campaign_that_it_interrupts(client, name):
    election = client.election(name)

    def interrupt():
        queued(client, name)
        signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)

    with client.lock(name), on_signal(lambda *_: election.resign()):
        in_thread(interrupt)
        with pytest.raises(LockError, match="campaign-withdrawn"):
            election.campaign("me", wait=LONG)
        queued(client, name, 0)


def test_resign_at_any_moment_of_a_campaign_leaves_no_leader(url, name):
    async def main():
        tasks = AsyncClient(url)
        election = tasks.election(name)
        for turns in range(1, 30):
            campaign = asyncio.create_task(election.campaign("me"))
            for _ in range(turns * turns):
                await asyncio.sleep(0)
            await election.resign()
            assert campaign.exception().code == "campaign-withdrawn" if campaign.exception() else campaign.result().lost
            async with tasks.lock(name, wait=LONG):
                pass

    run(main())


def test_candidate_with_the_higher_priority_leads_first(client, name):
    order, candidates = [], []

    def stand(priority):
        with client.election(name).campaign("me", priority=priority):
            order.append(priority)

    with client.lock(name):
        for priority in (1, 9):
            candidates.append(in_thread(stand, priority))
            queued(client, name, len(candidates))
    for candidate in candidates:
        candidate.result(LONG)
    assert order == [9, 1]
