"""Pods that take locks, in a namespace whose pods get a sidecar."""

import json
import time

from harness.commands import merged, wait_for
from harness.images import APP_IMAGE
from harness.namespace import INJECT, Namespace, is_ready
from harness.notes import Notes

APPS = "apps"
CONTENDERS = "contenders"
# See programs/app.py.
CONTENDER_TASKS = ("contend:shared", "contend-durable:shared", "hold:session/{pod}", "hold-durable:durable/{pod}")
# The pods and jobs of one part have this label.
TEMPORARY = "temporary"


def program(name, *arguments):
    return ["python3", f"/programs/{name}.py", *arguments]


def idle_pod(name, **spec):
    """A pod for `request`."""
    container = {"name": "app", "image": APP_IMAGE, "command": ["sleep", "infinity"]}
    spec = {"containers": [container], "terminationGracePeriodSeconds": 1, **spec}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {INJECT: "true", TEMPORARY: "true"}}, "spec": spec}


def request(namespace, pod, method, path, body=None):
    """Calls the sidecar of a pod, as its app. Returns (status, JSON)."""
    return tuple(json.loads(namespace.kubectl("exec", pod, "--container=app", "--", *program("sidecar", method, path, json.dumps(body)))))


def claim(namespace, pod, lock, **fields):
    """Returns (status, the claim's state or the problem's code)."""
    status, body = request(namespace, pod, "POST", "/v1/claims", {"lock": lock, "wait_ms": 10_000, **fields})
    return status, body.get("code") or body.get("state")


def granted(namespace, pod, lock, **fields):
    """Waits for a grant. The sidecar of a new pod may not have reached the cluster yet."""
    return wait_for(f"{pod} gets {lock}", lambda: claim(namespace, pod, lock, **fields) == (201, "granted"))


class Apps(Namespace):
    def __init__(self, folder):
        super().__init__(APPS)
        self.notes = Notes(folder)
        self.ensure({INJECT: "true"})

    def template(self, name, command, **spec):
        machine = {"name": "MACHINE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}}
        container = {
            "name": "app", "image": APP_IMAGE, "command": command, "env": [machine], "resources": {"requests": {"cpu": "50m"}},
            "volumeMounts": [{"name": "notes", "mountPath": "/notes"}],
        }
        volumes = [{"name": "notes", "hostPath": {"path": str(self.notes.folder)}}]
        return {"metadata": {"labels": {"app": name}}, "spec": {"containers": [container], "volumes": volumes, **spec}}

    def pod(self, name, command, **spec):
        metadata = {"name": name, "labels": {TEMPORARY: "true"}}
        return merged(self.template(name, command, **spec), {"apiVersion": "v1", "kind": "Pod", "metadata": metadata})

    def start(self, name, *tasks, **spec):
        """Starts programs/app.py. Returns the pod when it is ready."""
        self.create(self.pod(name, program("app", *tasks), **spec))
        return self.wait_ready(name)

    def start_job(self, name, command):
        spec = {"backoffLimit": 0, "template": self.template(name, command, restartPolicy="Never")}
        self.create({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": name, "labels": {TEMPORARY: "true"}}, "spec": spec})

    def start_contenders(self):
        """One pod for each machine, unless they exist."""
        selector = {"matchLabels": {"app": CONTENDERS}}
        spread = {
            "topologyKey": "kubernetes.io/hostname", "maxSkew": 1, "whenUnsatisfiable": "ScheduleAnyway", "labelSelector": selector,
            "matchLabelKeys": ["pod-template-hash"],
        }
        template = self.template(CONTENDERS, program("app", *CONTENDER_TASKS), topologySpreadConstraints=[spread])
        spec = {"replicas": 2, "selector": selector, "template": template}
        self.apply({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": CONTENDERS}, "spec": spec})

    def contenders(self):
        """Their pods, once both are ready and all earlier ones are gone."""
        def settled():
            pods = self.pods(f"app={CONTENDERS}")
            return len(pods) == 2 and all(map(is_ready, pods)) and pods

        return wait_for("two contenders are ready", settled)

    def wait_note(self, what, since=0.0, **fields):
        return wait_for(f"a note {what} with {fields}", lambda: self.notes.find(what, since, **fields), pause=0.2)[0]

    def wait_progress(self, *pods):
        """Waits until these pods, or else the contenders, hold their own locks and get the shared one with both kinds of claims."""
        since = time.monotonic()
        for pod in pods or [it["metadata"]["name"] for it in self.contenders()]:
            for task in CONTENDER_TASKS:
                self.wait_note("held", since, pod=pod, task=task.partition(":")[0])

    def park(self, name):
        """Takes a durable lock for an hour, which nobody renews."""
        self.start_contenders()
        granted(self, self.contenders()[0]["metadata"]["name"], f"parked-{name}", durable=True, ttl_ms=3_600_000)

    def is_parked(self, name):
        _, lock = request(self, self.contenders()[0]["metadata"]["name"], "GET", f"/v1/locks/parked-{name}")
        return len(lock["holders"]) == 1
