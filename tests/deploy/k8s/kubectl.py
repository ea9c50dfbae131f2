"""Runs the real kubectl with the test's own configuration and home directory."""

import json
import os
import subprocess

BOUND_SECONDS = 60


class Refused(Exception):
    """kubectl failed. The text is its error message."""


class Kubectl:
    """kubectl with one kubeconfig."""

    def __init__(self, binary, kubeconfig, home):
        self.binary, self.kubeconfig = binary, kubeconfig
        self.environment = {"PATH": os.environ["PATH"], "HOME": home, "KUBECONFIG": kubeconfig}

    def tried(self, *arguments, objects=None, given=None):
        """Runs kubectl and returns the completed process. `objects` (as a list) or `given` (a single object) is its input."""
        if objects is not None:
            given = {"apiVersion": "v1", "kind": "List", "items": objects}
        return subprocess.run(
            [self.binary, *arguments], env=self.environment, input="" if given is None else json.dumps(given),
            capture_output=True, text=True, timeout=BOUND_SECONDS,
        )

    def __call__(self, *arguments, objects=None, given=None):
        """Runs kubectl and returns its output. Raises Refused if it fails."""
        done = self.tried(*arguments, objects=objects, given=given)
        if done.returncode != 0:
            raise Refused(f"kubectl {' '.join(arguments)}: {done.stderr.strip()[-2000:]}")
        return done.stdout

    def version(self):
        """The version of the API server."""
        return json.loads(self("version", "--output=json"))["serverVersion"]["gitVersion"]

    def get(self, *arguments):
        return json.loads(self("get", *arguments, "--output=json"))

    def there(self, *arguments):
        return self.tried("get", *arguments).returncode == 0

    def apply(self, objects, *arguments):
        return self("apply", "--validate=strict", "--filename=-", *arguments, objects=objects)

    def create(self, it, *arguments):
        """Creates an object. Returns (the stored object, the warnings)."""
        done = self.tried("create", "--validate=strict", "--filename=-", "--output=json", *arguments, objects=[it])
        if done.returncode != 0:
            raise Refused(done.stderr.strip())
        return json.loads(done.stdout), done.stderr.splitlines()

    def review(self, token, audience):
        """The API server's review of a token."""
        asked = {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {"token": token, "audiences": [audience]}}
        made, _ = self.create(asked)
        return made["status"]


def merged(base, more):
    """Returns a copy of `base` with the values of `more`. Merges dicts, and replaces lists and other values."""
    out = dict(base)
    for key, value in more.items():
        out[key] = merged(out.get(key) or {}, value) if isinstance(value, dict) else value
    return out
