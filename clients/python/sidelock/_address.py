"""Decides for each call which sidecar a client uses. While a test server runs, clients without an address go there."""

import dataclasses
import os

from ._errors import LockError
from ._sidecar import Sidecar


@dataclasses.dataclass
class Redirect:
    variable_at_start: str | None  # SIDELOCK_URL
    is_strict: bool = True  # its end takes the app's locks away, and clients do not return to their own addresses


# By URL.
test_servers: dict[str, Redirect] = {}
dev_server_uses: dict[str, int] = {}  # the fixtures of any kind that run now; 0 after the last one


class Address:
    def __init__(self, own: Sidecar, is_explicit: bool) -> None:
        self._own = self.last = own
        self._follows_tests = not is_explicit and not _has_test_set_url()
        self._may_return = True

    def resolve(self) -> Sidecar:
        if self._follows_tests:
            self.last = self._choose()
        return self.last

    def _choose(self) -> Sidecar:
        if (own := self._own.url.rstrip("/")) in test_servers:
            return Sidecar(own, None)
        if dev_server_uses.get(own):
            return self._own
        match [*test_servers.copy().items()]:
            case [] if self._may_return:
                return self._own
            case [(url, redirect)]:
                self._may_return = not redirect.is_strict
                return Sidecar(url, None)
            case []:
                why = "its test server has stopped: use the test kit in each test that takes locks"
            case _:
                why = "several test servers run: pass it the URL of one, or run the tests in separate processes"
        raise LockError("invalid-request", f"this client has no address, and {why}")


def _has_test_set_url() -> bool:
    """Whether a running test has set SIDELOCK_URL to something other than a test server, such as a proxy."""
    variable = os.environ.get("SIDELOCK_URL")
    if not variable or dev_server_uses.get(variable.rstrip("/")):
        return False
    return any(variable != it.variable_at_start for it in test_servers.copy().values())
