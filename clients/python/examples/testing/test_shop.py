from shop import checkout
from sidelock.testing import TestServer


def test_free(sidelock_server: TestServer) -> None:
    assert checkout("42", lambda: None) == "shipped"
    sidelock_server.assert_nothing_held()


def test_busy(sidelock_server: TestServer) -> None:
    sidelock_server.hold("orders/42")
    assert checkout("42", lambda: None) == "busy"


def test_lost(sidelock_server: TestServer) -> None:
    assert checkout("42", lambda: sidelock_server.lose("orders/42")) == "lost"
