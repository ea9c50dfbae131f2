"""A `sidelock dev` on a free port, and its API as the scenarios ask it."""

from copies import Wrong, starting
from pykit import DevServer, lock_path, watch


class Sidecar(DevServer):
    """A core and a sidecar in one process, with nothing in it yet."""

    def __init__(self, binary, directory):
        super().__init__(binary, directory, "--data-dir", f"{directory}/data")
        with starting(self):
            self.start()
        self.wait_until_ready()

    def ask(self, method, path, body=None):
        """The JSON of a good answer."""
        status, answer = self.call(method, path, body)
        if status >= 300:
            raise Wrong(f"{method} {path}: {status} {answer}")
        return answer

    def lock(self, name):
        return self.ask("GET", lock_path(name))

    def until(self, name, condition, what):
        """Waits until a lock is as wanted; the sidecar tells when to look again."""
        return watch(f"{name}: {what}", self.http, lock_path(name), condition)

    def take_away(self, name):
        """As an operator does."""
        self.ask("POST", f"{lock_path(name)}/break", {"reason": "the guide's test"})
