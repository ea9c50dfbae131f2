"""A fake kubelet: containers are processes of this machine in their own namespaces.

Each container gets the arguments, variables, volumes, user and network from the pod's specification, and init containers start
first. There are no images: containers use the programs of this machine, and sidelock and kubectl.
"""

import contextlib
import http.client
import json
import os
import ssl
import subprocess
import sys
import time

from kubectl import merged
from network import GATEWAY
from volumes import Volumes, expanded, variables

HERE = os.path.dirname(os.path.abspath(__file__))
# What the real image defines.
ENTRY_POINT, USER = "/sidelock", 65532
NODE = "machine"
LOOK_EVERY = 0.1
WITHIN = 90.0
STOP_WITHIN = 20.0


class NotUp(Exception):
    """A container did not start. The text is the end of its log."""


class Kubelet:
    """Runs pods on one network. `hosts` replaces the cluster's DNS."""

    def __init__(self, kubectl, network, folder, programs, api):
        self.kubectl, self.network, self.folder, self.programs, self.api = kubectl, network, folder, programs, api
        self.hosts, self.running = {}, []

    def begin(self, pod, address=None):
        """Starts a pod, and reports it to the API server: bound to this machine, as by a scheduler, and running."""
        name, namespace = pod["metadata"]["name"], pod["metadata"]["namespace"]
        target = {"apiVersion": "v1", "kind": "Node", "name": NODE}
        binding = {"apiVersion": "v1", "kind": "Binding", "metadata": {"name": name, "namespace": namespace}, "target": target}
        self.kubectl("create", "--filename=-", f"--raw=/api/v1/namespaces/{namespace}/pods/{name}/binding", given=binding)
        pod = merged(pod, {"spec": {"nodeName": NODE}, "status": {"hostIP": GATEWAY}})
        running = Pod(self, pod, address or self.network.reserve())
        self.running.append(running)
        running.start()
        status = {"status": {"phase": "Running", "podIP": running.address, "podIPs": [{"ip": running.address}]}}
        self.kubectl("patch", "pod", name, "--namespace", namespace, "--subresource=status", "--type=merge", "--patch", json.dumps(status))
        return running

    def run(self, pod):
        """Starts a pod and waits until it is ready."""
        running = self.begin(pod)
        running.wait()
        return running

    def kill(self):
        for pod in self.running:
            pod.kill()


class Pod:
    """A running pod."""

    def __init__(self, kubelet, pod, address):
        self.kubelet, self.pod, self.address = kubelet, pod, address
        metadata = pod["metadata"]
        self.folder = os.path.join(kubelet.folder, f"{metadata['namespace']}.{metadata['name']}")
        self.processes, self.pause = {}, None

    def start(self):
        os.makedirs(self.folder)
        self.pause = self.kubelet.network.join(self.address)
        self.volumes = Volumes(self.kubelet.kubectl, self.pod, os.path.join(self.folder, "volumes")).lay()
        spec = self.pod["spec"]
        for container in spec.get("initContainers", []):
            self.launch(container)
            if container.get("restartPolicy") == "Always":
                self.probe(container, "startupProbe")
            elif self.ended(container["name"]) != 0:
                raise NotUp(f"{container['name']}: {self.log(container['name'])}")
        for container in spec["containers"]:
            self.launch(container)

    def wait(self):
        """Waits until all containers are ready. A container without probes is ready at once."""
        for container in self.pod["spec"]["containers"]:
            for kind in ("startupProbe", "readinessProbe"):
                self.probe(container, kind)

    def source(self, mount):
        """The directory to mount: a volume, or a subdirectory of it, which is created."""
        path = os.path.join(self.volumes[mount["name"]], mount.get("subPath", ""))
        os.makedirs(path, exist_ok=True)
        return path

    def launch(self, container):
        """Starts the process of a container."""
        name = container["name"]
        security = self.pod["spec"].get("securityContext", {}) | container.get("securityContext", {})
        mounts = [
            {"source": self.source(it), "target": it["mountPath"], "readOnly": it.get("readOnly", False)}
            for it in container.get("volumeMounts", [])
        ]
        mounts += [{"source": source, "target": f"/{program}", "readOnly": True} for program, source in self.kubelet.programs.items()]
        known = variables(self.kubelet.kubectl, self.pod, container)
        command = container.get("command", [ENTRY_POINT]) + container.get("args", [])
        group = security.get("fsGroup")
        spec = {
            "hostname": self.pod["spec"].get("hostname", self.pod["metadata"]["name"]),
            "root": os.path.join(self.folder, name), "mounts": [*mounts, *self.etc(name)], "writable": not security.get("readOnlyRootFilesystem", False),
            "user": security.get("runAsUser", USER), "group": security.get("runAsGroup", USER), "groups": [] if group is None else [group],
            "variables": self.kubelet.api | {"PATH": "/:/usr/bin:/bin"} | known, "command": [expanded(it, known) for it in command],
        }
        path = os.path.join(self.folder, f"{name}.json")
        with open(path, "w") as file:
            json.dump(spec, file)
        with open(os.path.join(self.folder, f"{name}.log"), "wb") as log:
            self.processes[name] = subprocess.Popen(
                [*self.inside(), "unshare", "--mount", "--uts", sys.executable, "-B", os.path.join(HERE, "container.py"), path],
                stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd="/",
            )

        self.open(name, spec)

    def open(self, name, spec):
        """Writes a file that tells apiserver/exec how to run commands in this container."""
        ids = [f"--setuid={spec['user']}", f"--setgid={spec['group']}"]
        command = ["nsenter", f"--target={self.processes[name].pid}", "--mount", "--net", "--uts", "--root", "--wd=/", *ids, "--"]
        entrance = {"command": command, "variables": [f"{key}={value}" for key, value in spec["variables"].items()]}
        with open(os.path.join(self.folder, f"{name}.exec.json"), "w") as file:
            json.dump(entrance, file)

    def etc(self, name):
        """Files in /etc with which the container resolves names."""
        files = {"hosts": "127.0.0.1 localhost\n::1 localhost\n", "nsswitch.conf": "hosts: files\n"}
        files["hosts"] += "".join(f"{address} {host}\n" for host, address in self.kubelet.hosts.items())
        for file, text in files.items():
            path = os.path.join(self.folder, f"{name}.{file}")
            with open(path, "w") as out:
                out.write(text)
            yield {"source": path, "target": f"/etc/{file}", "readOnly": True}

    def inside(self):
        """The beginning of a command that runs in the pod's network."""
        return ["nsenter", f"--net=/proc/{self.pause.pid}/ns/net"]

    def request(self, method, path, body=None):
        """Sends a request to the sidecar like an app in the pod. Returns (status, JSON), or None if there is no response."""
        asked = [*self.inside(), sys.executable, "-B", os.path.join(HERE, "request.py"), method, path, json.dumps(body)]
        done = subprocess.run(asked, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=60)
        return tuple(json.loads(done.stdout)) if done.returncode == 0 else None

    def probe(self, container, kind):
        """Waits until the probe succeeds. Fails after WITHIN seconds, or when the container ends."""
        if kind not in container:
            return
        get, until = container[kind]["httpGet"], time.monotonic() + WITHIN
        ports = {it["name"]: it["containerPort"] for it in container.get("ports", [])}
        port = ports.get(get["port"], get["port"])
        while time.monotonic() < until and self.processes[container["name"]].poll() is None:
            if succeeds(get.get("scheme", "HTTP"), self.address, port, get["path"]):
                return
            time.sleep(LOOK_EVERY)
        raise NotUp(f"{container['name']}, {kind}: {self.log(container['name'])}")

    def ended(self, name):
        """Waits until the container ends. Returns its exit code."""
        return self.processes[name].wait(WITHIN)

    def log(self, name):
        with open(os.path.join(self.folder, f"{name}.log"), errors="replace") as log:
            return "".join(log.readlines()[-20:])

    def stop(self):
        """Stops the containers with SIGTERM, the last one first, and kills those that do not end."""
        for process in reversed(self.processes.values()):
            process.terminate()
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(STOP_WITHIN)
        self.kill()

    def kill(self):
        for process in filter(None, (*self.processes.values(), self.pause)):
            process.kill()
            process.wait()


def succeeds(scheme, address, port, path):
    """Sends a probe. Like the kubelet, it does not verify the certificate."""
    if scheme == "HTTPS":
        context = ssl.create_default_context()
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        connection = http.client.HTTPSConnection(address, port, timeout=3, context=context)
    else:
        connection = http.client.HTTPConnection(address, port, timeout=3)
    try:
        connection.request("GET", path)
        return connection.getresponse().status < 400
    except (OSError, http.client.HTTPException):
        return False
    finally:
        connection.close()
