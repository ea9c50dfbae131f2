"""Runs etcd and kube-apiserver, but no controllers, and the server that executes `kubectl exec`.

The test runs in its own PID namespace, so no process outlives it.
"""

import json
import os
import ssl
import subprocess
import time
import urllib.request

from certificates import Certificates

PORT, KUBELET = 6443, 10250
ISSUER = "https://kubernetes.default.svc.cluster.local"
READY_WITHIN = 90.0
LOOK_EVERY = 0.1
SERVICES = "10.96.0.0/16"
# The first address of the Services' range belongs to the API server.
NAMES = ["kubernetes", "kubernetes.default", "kubernetes.default.svc", "kubernetes.default.svc.cluster.local", "localhost"]
ADDRESSES = ["10.96.0.1", "127.0.0.1"]


class NotReady(Exception):
    """A process is not ready. The text is the end of its log."""


class ControlPlane:
    """The processes, their certificates and logs."""

    def __init__(self, programs, folder, address):
        self.programs, self.folder, self.address = programs, folder, address
        self.certificates = Certificates(os.path.join(folder, "certificates"))
        self.admin = self.certificates.leaf("admin", "admin", groups=["system:masters"])
        self.processes = {}

    def start(self, pods):
        """Starts the processes one after the other. Returns the seconds that this took. `pods` is the kubelet's directory."""
        began = time.monotonic()
        self.run(
            "etcd", f"--data-dir={self.folder}/etcd", "--listen-client-urls=http://127.0.0.1:2379", "--advertise-client-urls=http://127.0.0.1:2379",
            "--listen-peer-urls=http://127.0.0.1:2380", "--initial-advertise-peer-urls=http://127.0.0.1:2380",
            "--initial-cluster=default=http://127.0.0.1:2380", "--log-level=warn",
        )
        self.wait("etcd", "http://127.0.0.1:2379/health")
        certificate, key = self.certificates.leaf("apiserver", "kube-apiserver", names=NAMES, addresses=[*ADDRESSES, self.address])
        signer = self.certificates.signer("accounts")
        self.run(
            "kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", f"--secure-port={PORT}", f"--advertise-address={self.address}",
            f"--tls-cert-file={certificate}", f"--tls-private-key-file={key}", f"--client-ca-file={self.certificates.ca}",
            f"--service-account-issuer={ISSUER}", f"--service-account-signing-key-file={signer}", f"--service-account-key-file={signer}",
            f"--service-cluster-ip-range={SERVICES}", "--authorization-mode=RBAC", "--profiling=false",
            f"--kubelet-client-certificate={self.admin[0]}", f"--kubelet-client-key={self.admin[1]}", f"--kubelet-certificate-authority={self.certificates.ca}",
            # There is no kube-proxy, so Services' addresses do not work. With this flag, the API server calls endpoints directly.
            "--enable-aggregator-routing=true",
        )
        certificates = self.certificates.leaf("kubelet", "kubelet", addresses=[self.address])
        self.run("kubelet-exec", f"{self.address}:{KUBELET}", *certificates, self.certificates.ca, pods)
        self.wait("kube-apiserver", f"https://127.0.0.1:{PORT}/readyz")
        return time.monotonic() - began

    def run(self, name, *arguments):
        with open(f"{self.folder}/{name}.log", "wb") as log:
            self.processes[name] = subprocess.Popen(
                [os.path.join(self.programs, name), *arguments], cwd=self.folder, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def wait(self, name, url):
        context = ssl.create_default_context(cafile=self.certificates.ca)
        context.load_cert_chain(*self.admin)
        until = time.monotonic() + READY_WITHIN
        while time.monotonic() < until and self.processes[name].poll() is None:
            try:
                with urllib.request.urlopen(url, timeout=5, context=context if url.startswith("https") else None):
                    return
            except OSError:
                time.sleep(LOOK_EVERY)
        raise NotReady(f"{name} is not ready:\n{self.log(name)}")

    def log(self, name):
        with open(f"{self.folder}/{name}.log", errors="replace") as log:
            return "".join(log.readlines()[-30:])

    def kubeconfig(self):
        """Writes the administrator's kubeconfig. Returns its path."""
        certificate, key = self.admin
        config = {
            "apiVersion": "v1", "kind": "Config", "current-context": "it",
            "clusters": [{"name": "it", "cluster": {"server": f"https://127.0.0.1:{PORT}", "certificate-authority": self.certificates.ca}}],
            "contexts": [{"name": "it", "context": {"cluster": "it", "user": "admin"}}],
            "users": [{"name": "admin", "user": {"client-certificate": certificate, "client-key": key}}],
        }
        return self.certificates.write("kubeconfig", json.dumps(config).encode())

    def kill(self):
        for process in self.processes.values():
            process.kill()
            process.wait()
