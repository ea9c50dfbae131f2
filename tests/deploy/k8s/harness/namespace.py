"""kubectl in one namespace."""

import json

from harness.commands import Failed, as_list, attempt, run, wait_for

INJECT = "sidelock.dev/inject"
RESTRICTED = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
# Marks the namespaces that the test may delete.
CREATED = "created-by-test"


class Namespace:
    def __init__(self, name):
        self.name = name

    def ensure(self, labels=None, accounts=()):
        """Creates the namespace and these service accounts, unless they exist."""
        namespace = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": self.name, "labels": {CREATED: "true", **(labels or {})}}}
        accounts = [{"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": it}} for it in ("default", *accounts)]
        self.kubectl("apply", "--server-side", "--filename=-", stdin=as_list([namespace, *accounts]))
        return self

    def kubectl(self, *arguments, **options):
        return run("kubectl", "--namespace", self.name, *arguments, **options)

    def attempt(self, *arguments, **options):
        return attempt("kubectl", "--namespace", self.name, *arguments, **options)

    def get(self, *arguments):
        return json.loads(self.kubectl("get", *arguments, "--output=json"))

    def has(self, *arguments):
        return bool(self.kubectl("get", *arguments, "--ignore-not-found", "--output=name"))

    def apply(self, *objects):
        self.kubectl("apply", "--filename=-", stdin=as_list(objects))

    def create(self, it, *arguments):
        """Returns (the stored object, the warnings). Raises Failed with the reason of a refusal."""
        done = self.attempt("create", "--filename=-", "--output=json", *arguments, stdin=json.dumps(it))
        if done.returncode != 0:
            raise Failed(done.stderr.strip())
        return json.loads(done.stdout), done.stderr.splitlines()

    def refusal(self, it):
        """Why the API server would refuse this object. Empty if it would accept it."""
        done = self.attempt("create", "--filename=-", "--dry-run=server", stdin=json.dumps(it))
        return done.stderr if done.returncode != 0 else ""

    def pods(self, selector):
        return self.get("pods", "--selector", selector)["items"]

    def wait_ready(self, name):
        """Returns the pod."""
        return wait_for(f"{name} is ready", lambda: is_ready(pod := self.get("pod", name)) and pod)

    def wait_job(self, name):
        """Returns the job's status when it is complete."""
        def outcome():
            status = self.get("job", name)["status"]
            ends = {it["type"] for it in status.get("conditions", []) if it["status"] == "True"}
            if "Failed" in ends:
                raise Failed(f"the job {name} has failed")
            return "Complete" in ends and status

        return wait_for(f"the job {name} is complete", outcome)

    def log(self, pod, container):
        return self.attempt("logs", pod, "--container", container).stdout


def is_ready(pod):
    conditions = {it["type"]: it["status"] for it in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


def container_status(pod, name):
    statuses = pod["status"].get("initContainerStatuses", []) + pod["status"].get("containerStatuses", [])
    return next(it for it in statuses if it["name"] == name)
