from unittest.mock import Mock

from shop import checkout
from sidelock.testing import TestServer


def test_free(sidelock_server: TestServer) -> None:
    charge = Mock()
    assert checkout("42", lambda: None, charge) == "shipped"
    charge.assert_called_once()
    sidelock_server.assert_nothing_held()


def test_busy(sidelock_server: TestServer) -> None:
    charge = Mock()
    sidelock_server.hold("orders/42")
    assert checkout("42", lambda: None, charge) == "busy"
    charge.assert_not_called()


def test_lost(sidelock_server: TestServer) -> None:
    charge = Mock()
    assert checkout("42", lambda: sidelock_server.lose("orders/42"), charge) == "lost"
    charge.assert_not_called()
