"""A sidecar with the settings of production, and its API as the scenarios ask it."""

from datetime import datetime

from copies import Wrong, starting
from pykit import lock_path, watch
from pykit.production import NAME_PREFIX, Credentials, ProductionCluster


class Sidecar:
    """An injected sidecar, `pod`, and a cluster of its own, with nothing in it yet."""

    def __init__(self, binary, directory):
        self.cluster = ProductionCluster(binary, directory, Credentials(binary, f"{directory}/tls"), size=1)
        node, self.pod = self.cluster.nodes[1], self.cluster.add_pod("app")
        for server in (node, self.pod):
            with starting(self.cluster):
                server.start()
            server.wait_until_ready()
        self.pod.wait_for_session()
        node.wait_for_table_version()

    def ask(self, method, path, body=None):
        """The JSON of a good answer."""
        status, answer = self.pod.call(method, path, body)
        if status >= 300:
            raise Wrong(f"{method} {path}: {status} {answer}")
        return answer

    def lock(self, name):
        return self.ask("GET", lock_path(name))

    def grant_times(self, name):
        """In seconds by the leader's clock, the earliest first."""
        records = self.ask("GET", f"{lock_path(name)}/history")["items"]
        return sorted(datetime.fromisoformat(it["time"]).timestamp() for it in records if it["event"] == "granted")

    def until(self, name, condition, what):
        """Waits until a lock is as wanted; the sidecar tells when to look again."""
        return watch(f"{name}: {what}", self.pod.http, lock_path(name), condition)

    def take_away(self, name):
        """As an operator does."""
        self.cluster.nodes[1].run("locks", "break", NAME_PREFIX + name, "--reason", "the guide's test")
