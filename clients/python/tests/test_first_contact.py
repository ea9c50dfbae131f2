"""What a new user sees: errors, `repr`, the version, and HTTP that proxies accept."""

import json
import os
import pickle
import re
import socket

import pytest
import sidelock
from sidelock import Client, LockError, LockLost
from sidelock._connection import _Chunks
from waits import LONG, in_thread


def with_copies(error):
    """As multiprocessing and Celery make them."""
    return error, pickle.loads(pickle.dumps(error)), type(error)(*json.loads(json.dumps(error.args)))


def test_errors_use_the_names_of_the_package(client):
    with pytest.raises(LockError, match="invalid-request: unknown option `wiat`: did you mean `wait`"):
        client.try_lock("a", wiat=3)
    with pytest.raises(LockError, match="`ttl`") as refused:
        client.try_lock("a", ttl=0.001)
    assert "ttl_ms" not in refused.value.detail
    with pytest.raises(TypeError, match="name .* not 42"):
        client.lock(42)


def test_refusal_has_the_holder_and_the_trace_id_also_in_a_copy(client, name):
    with client.lock(name, owner="billing"), pytest.raises(LockError) as refused:
        client.lock(name).acquire()
    for error in with_copies(refused.value):
        assert (error.code, error.retryable) == ("lock-held", True)
        assert (error.holder.owner, error.holder.pid) == ("billing", os.getpid())
        assert str(error) == error.args[0] == f"lock-held: {error.detail} (trace {error.trace_id})"
        assert " ".join(error.args).startswith(str(error))


def test_loss_that_the_sidecar_answers_has_the_trace_id(client):
    with pytest.raises(LockLost, match=r"^claim-lost: not-found \(trace [0-9a-f]{32}\)$") as lost:
        client.renew("unknown")
    assert lost.value.trace_id and lost.value.holder is None
    assert {(it.code, it.reason, str(it)) for it in with_copies(lost.value)} == {("claim-lost", "not-found", str(lost.value))}
    assert " ".join(lost.value.args) == str(lost.value) and " ".join(LockLost("released").args) == "claim-lost: released"


def test_errors_that_celery_has_stored_for_0_6_0_can_be_read():
    refusal = LockError("lock-held: taken (trace ab)", "taken", True, {"trace_id": "ab"})
    assert (refusal.code, refusal.detail, refusal.retryable, refusal.trace_id) == ("lock-held", "taken", True, "ab")
    lost = LockLost("claim-lost: broken (trace ab)", "ab")
    assert (lost.reason, lost.trace_id) == ("broken", "ab")


class OrderBusy(LockError):
    def __init__(self, order):
        super().__init__("lock-held", order)


def test_subclass_of_an_app_survives_pickling():
    assert repr(pickle.loads(pickle.dumps(OrderBusy("42")))) == "OrderBusy('lock-held: 42')"


def test_repr_shows_the_state_but_not_the_claim_id(client, url):
    with client.lock("shown") as held:
        assert repr(held) == f"<sidelock.Lock {{'shown': {held.token}}} held>"
    assert (repr(client), repr(client.election("e"))) == (f"<sidelock.Client {url}>", "<sidelock.Election 'e'>")


def test_version_is_that_of_the_installed_package():
    assert re.fullmatch(r"\d+\.\d+\.\d+.*", sidelock.__version__)


def test_stream_that_does_not_begin_points_to_a_proxy():
    with socket.create_server(("127.0.0.1", 0)) as silent:
        call = in_thread(Client(f"http://127.0.0.1:{silent.getsockname()[1]}").try_lock, "a")
        with silent.accept()[0] as connection, connection.makefile("rb") as request:
            assert request.readline().endswith(b" HTTP/1.1\r\n")  # Envoy refuses 1.0
            assert "proxy" in call.exception(LONG).detail


def test_chunks_may_be_cut_anywhere():
    body = b"5\r\ndata:\r\nA;name=value\r\n {}\r\n\r\n123\r\n0\r\n\r\n"
    for cut in range(len(body)):
        chunks = _Chunks()
        assert chunks.decode(body[:cut]) + chunks.decode(body[cut:]) == b"data: {}\r\n\r\n123"
        assert chunks.is_complete
