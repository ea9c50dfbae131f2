"""Decides for each call which sidecar a client uses. While a test server runs, clients without an address go there."""

import os

from ._errors import LockError
from ._sidecar import Sidecar, sidecar

test_servers: dict[str, str | None] = {}  # by URL, each with the value that SIDELOCK_URL had at its start


class Address:
    def __init__(self, url: str | None, token_file: str | os.PathLike[str] | None) -> None:
        self._own = self.last = sidecar(url, token_file)
        variable = os.environ.get("SIDELOCK_URL")
        # A test may set the variable itself, for example to a proxy.
        self._follows_tests = not url and all(variable in (None, *server) for server in test_servers.copy().items())

    def resolve(self) -> Sidecar:
        if not self._follows_tests:
            return self._own
        match [*test_servers]:
            case [] if self.last is self._own:
                return self._own
            case [url]:
                self.last = Sidecar(url, None)
                return self.last
            case []:
                why = "its test server has stopped: use the test kit in each test that takes locks"
            case _:
                why = "several test servers run: pass it the URL of one, or run the tests in separate processes"
        raise LockError("invalid-request", f"this client has no address, and {why}")
