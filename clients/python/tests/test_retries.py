"""`retryable` means that the work has not run."""

import asyncio

import pytest
from relay import Relay, response
from sidelock import AsyncClient, Client, LockError, _pool
from sidelock._link import links_at
from waits import eventually


@pytest.fixture(params=["threads", "asyncio"])
def in_block(request):
    def run(url, name, work):
        async def coroutine():
            return work()

        return Client(url).lock(name)(work)() if request.param == "threads" else asyncio.run(AsyncClient(url).lock(name)(coroutine)())

    return run


@pytest.fixture
def no_releases(url, monkeypatch):
    monkeypatch.setattr(_pool, "ANSWER_MAX", 0)  # one attempt
    with Relay(url) as relay:
        relay.intercept = lambda head: head.startswith("DELETE") and response(502)
        yield relay
        relay.intercept = lambda head: None
        eventually(lambda: not any(link.cleanup._pending for link in links_at(relay.url)))


def test_finished_block_logs_a_failed_release_and_repeats_it(in_block, no_releases, name, caplog):
    assert in_block(no_releases.url, name, lambda: "charged") == "charged"
    assert f"the release of {name} failed" in caplog.text
    eventually(lambda: sum(head.startswith("DELETE") for head in no_releases.heads) > 1)


def test_explicit_release_is_retryable_only_inside_its_block(no_releases, name):
    with pytest.raises(LockError, match="502") as outside, Client(no_releases.url).lock(name) as held:
        with pytest.raises(LockError) as inside:
            held.release()
        assert inside.value.retryable
        held.release()
    assert not outside.value.retryable


@pytest.mark.parametrize("wrapper", ["none", "group", "cause"])
def test_nested_refusal_is_not_retryable_outside(in_block, url, client, name, wrapper):
    refusals = []

    def work():
        with pytest.raises(LockError) as refused:
            client.lock(name).acquire()
        assert refused.value.retryable
        refusals.append(refused.value)
        if wrapper == "cause":
            raise RuntimeError from refused.value
        raise ExceptionGroup("tasks", refusals) if wrapper == "group" else refused.value

    with pytest.raises((LockError, ExceptionGroup, RuntimeError)):
        in_block(url, name, work)
    for error in (refusals[0], LockError(*refusals[0].args)):
        assert (error.code, error.retryable) == ("lock-held", False)
