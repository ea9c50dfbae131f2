"""A Python app and a Go app contend, through sidecars that run as the injector has specified them. All of them send to a real
Collector, over TLS. Each app holds and waits once, with session claims and with durable ones.
"""

import base64
import contextlib
import json
import os
import re
import ssl
import subprocess
import sys
import urllib.request
from pathlib import Path

import received
from pykit import Cluster, Process, Sidecar, get, read_line, reserve_address, stop_all, wait_for

HERE = Path(__file__).resolve().parent
PATIENCE = 60
# No proxy and no OTEL_ variable of the caller counts.
CLEAN = ["env", "-i"]


def review(address, ca, pod):
    """The injector's changes of a pod as {path: value}, or None if it does not listen yet."""
    body = {"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "request": {"uid": "1", "namespace": "shop", "object": pod}}
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=ca)))
    try:
        with opener.open(f"https://{address}/inject", json.dumps(body).encode(), PATIENCE) as answer:
            return {it["path"]: it["value"] for it in json.loads(base64.b64decode(json.load(answer)["response"]["patch"]))}
    except OSError:
        return None


def sidecar_command(binary, root, patch):
    """Does the kubelet's work for the pod with the name of `root`. Mounts become directories, and ports become free ones.
    Returns the command and the address of the API."""
    [container] = patch["/spec/initContainers"]
    fields = {"metadata.name": root.name, "metadata.uid": f"uid-{root.name}", "spec.nodeName": "machine", "status.hostIP": "127.0.0.1"}
    fields |= {f"metadata.annotations['{name}']": value for name, value in patch["/metadata/annotations"].items()}
    for volume in patch["/spec/volumes"]:
        (root / volume["name"]).mkdir(0o700, parents=True)
        for source in volume.get("projected", {}).get("sources", []):
            for item in source["downwardAPI"]["items"]:
                (root / volume["name"] / item["path"]).write_text(fields[item["fieldRef"]["fieldPath"]])
    env = {}
    for it in container["env"]:
        env[it["name"]] = re.sub(r"\$\((\w+)\)", lambda name: env[name[1]], it["value"]) if "value" in it else fields[it["valueFrom"]["fieldRef"]["fieldPath"]]
    api, admin = reserve_address(), reserve_address()
    command = [*CLEAN, *(f"{name}={value}" for name, value in env.items()), binary, *container["args"], "--http", api]
    moved = {it["mountPath"]: str(root / it["name"]) for it in container["volumeMounts"]} | {"[::]:5628": admin}
    for there, here in moved.items():
        command = [word.replace(there, here) for word in command]
    return command, api


class Deployment:
    """A node, an injector, and the pods `python` and `go`. The annotations of `go` choose gRPC."""

    def __init__(self, running, directory, collector, go_app):
        self.running, self.directory, self.collector = running, directory, collector
        self.ca = f"{directory}/ca.pem"
        self.apps = {"python": [f"PYTHONPATH={HERE.parents[2]}/clients/python", sys.executable, "-B", HERE / "app.py"], "go": [go_app]}
        self.shared = [f"OTEL_EXPORTER_OTLP_ENDPOINT=https://127.0.0.1:{collector.http}", "OTEL_EXPORTER_OTLP_COMPRESSION=gzip"]
        self.env = [*self.shared, f"OTEL_EXPORTER_OTLP_CERTIFICATE={self.ca}"]
        self.exporters, self.sidecars = [], {}

    def run(self, process):
        self.running.callback(process.kill)
        process.start()
        return process

    def start(self, binary):
        env = dict(it.split("=", 1) for it in self.env) | {"OTEL_LOGS_EXPORTER": "otlp"}
        cluster = self.running.enter_context(Cluster(binary, self.directory, size=1, env=env))
        cluster.start()
        self.exporters.append(cluster.nodes[1])
        grpc, webhook = cluster.nodes[1].grpc, reserve_address()
        self.run(Process("injector", [
            *CLEAN, binary, "injector", f"--listen={webhook}", f"--tls-cert={self.directory}/core.pem", f"--tls-key={self.directory}/core-key.pem",
            "--image=sidelock", f"--core={grpc}", "--namespace=sidelock", "--kubernetes-version=1.34", f"--otlp-ca-file={self.ca}",
            *(f"--otel={it}" for it in self.shared)], f"{self.directory}/injector.log"))
        own = {"otlp-endpoint": f"https://$(HOST_IP):{self.collector.grpc}", "otlp-protocol": "grpc", "otlp-ca": Path(self.ca).read_text()}
        self.start_pod(binary, webhook, "python", {})
        self.start_pod(binary, webhook, "go", {f"sidelock.dev/{name}": value for name, value in own.items()})

    def start_pod(self, binary, webhook, name, annotations):
        pod = {"metadata": {"annotations": annotations}, "spec": {"containers": [{"name": "app"}]}}
        patch = wait_for("the injector", lambda: review(webhook, self.ca, pod))
        command, api = sidecar_command(binary, Path(self.directory, name), patch)
        sidecar = self.run(Sidecar(name, command, f"{self.directory}/{name}.log", http=api))
        self.exporters.append(sidecar)
        self.sidecars[name] = api
        sidecar.wait_until_ready()
        sidecar.wait_for_session()

    def app(self, pod, lock, kind):
        command = [*CLEAN, *self.env, f"OTEL_SERVICE_NAME={pod}", f"SIDELOCK_URL=http://{self.sidecars[pod]}", *self.apps[pod], lock, kind]
        process = self.running.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
        self.running.callback(process.kill)
        return process

    def contend(self, holder, waiter, kind):
        """Returns the trace ids of holder and waiter."""
        lock = f"{kind}-{holder}"
        first = self.app(holder, lock, kind)
        held = read_line("the holder's trace id", first.stdout).strip()
        second = self.app(waiter, lock, kind)
        wait_for("the waiter", lambda: (get(self.sidecars[holder], f"/v1/locks/{lock}") or {}).get("queue_length") == 1)
        first.communicate(timeout=PATIENCE)
        return held, second.communicate(timeout=PATIENCE)[0].strip()


def judge_contention(spans, holder, waiter, held, waited):
    """Yields (statement, whether it is true)."""
    by_id = {span["id"]: span for span in spans}

    def root(span):
        return root(by_id[span["parent"]]) if span["parent"] in by_id else span

    def named(trace, name):
        return [span for span in spans if (span["trace"], span["name"]) == (trace, name)]

    for app, trace, name in (holder, held, "lock.hold"), (waiter, waited, "lock.acquire"):
        yield f"all spans of {app} are below its own", {root(span)["service"] for span in spans if span["trace"] == trace} == {app}
        yield f"{name} comes from the pod of {app}", {span["resource"].get("k8s.pod.name") for span in named(trace, name)} == {app}
    holds = {(held, span["id"]) for span in named(held, "lock.hold")}
    yield "the waiter's span links to the holder's", any(holds & set(span["links"]) for span in named(waited, "lock.acquire"))


def judge_processes(collector, spans):
    ours = {span["resource"]["service.instance.id"] for span in spans if span["service"].startswith("sidelock")}
    yield "each process has an id of its own", len(ours) == 3 and ours > {"shop.go.sidelock", "shop.python.sidelock"}
    resources = [received.said(it["resource"]) for line in received.lines(collector.metrics) for it in line["resourceMetrics"]]
    yield "each process sends its metrics before it ends, under the same id", {it["service.instance.id"] for it in resources} == ours
    pod = {"k8s.namespace.name": "shop", "k8s.pod.uid": "uid-go", "k8s.node.name": "machine", "k8s.container.name": "sidelock"}
    yield "a sidecar names its pod", any(pod.items() <= it.items() for it in resources)
    yield "the end of each claim is a log record", [it["name"] for it in received.logs(collector.logs)].count("lock.ended") == 8
    yield "probes are not traced", not any("readyz" in span["name"] for span in spans)


def check(binary, go_app, directory, new_collector):
    """Yields (statement, whether it is true)."""
    os.mkdir(directory)
    subprocess.run([binary, "certs", "--out", directory], check=True, timeout=180, capture_output=True)
    collector = new_collector(directory, f", tls: {{cert_file: {directory}/core.pem, key_file: {directory}/core-key.pem}}")
    with contextlib.ExitStack() as running:
        running.callback(stop_all, [collector], patience=5.0)
        collector.start()
        collector.wait_for("readiness", collector.ready)
        deployment = Deployment(running, directory, collector, go_app)
        deployment.start(binary)
        cases = [(*pods, kind) for kind in ("session", "durable") for pods in (("python", "go"), ("go", "python"))]
        traces = {case: deployment.contend(*case) for case in cases}
        for part in (*reversed(deployment.exporters), collector):
            part.terminate()
    spans = received.spans(collector.traces)
    for (holder, waiter, kind), ids in traces.items():
        for statement, holds in judge_contention(spans, holder, waiter, *ids):
            yield f"{kind}, {waiter} waits: {statement}", holds
    yield from judge_processes(collector, spans)
