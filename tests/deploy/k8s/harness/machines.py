"""What the test does to the machines, network and disks of its cluster, behind Kubernetes' back."""

import contextlib
import json
import re
from pathlib import Path

from harness.commands import attempt, run, wait_for
from harness.namespace import container_status

MACHINES = ("machine1", "machine2")
# The address of the control plane and of the test itself.
TEST_ADDRESS = "10.200.0.1"
DNS_SERVERS = 2


def container_id(pod, container):
    return container_status(pod, container)["containerID"].removeprefix("containerd://")


class Machines:
    def __init__(self, work):
        self.work = work

    def ctr(self, machine, *arguments):
        return run("ctr", "--address", self.work / machine / "containerd.sock", "--namespace=k8s.io", *arguments)

    def signal(self, pod, container, signal):
        self.ctr(pod["spec"]["nodeName"], "tasks", "kill", "--signal", signal, container_id(pod, container))

    def cpu_seconds(self, pod, container):
        """The processor time that a container has used, from its control group."""
        for parent in map(Path, (self.work / "cgroups").read_text().split()):
            for group in parent.glob(f"*/kubepods/*/*/{container_id(pod, container)}"):
                if (group / "cpuacct.usage").exists():
                    return int((group / "cpuacct.usage").read_text()) / 1e9
                if (group / "cgroup.controllers").exists():
                    return int(re.search(r"usage_usec (\d+)", (group / "cpu.stat").read_text())[1]) / 1e6
        raise LookupError(f"no control group for {container}")

    @contextlib.contextmanager
    def cut_off(self, machine):
        run("ip", "link", "set", machine, "nomaster")
        try:
            yield
        finally:
            run("ip", "link", "set", machine, "master", "lan")

    @contextlib.contextmanager
    def iptables_rule(self, machine, table, *rule):
        iptables = ("ip", "netns", "exec", machine, "iptables", "--table", table)
        run(*iptables, "--insert", *rule)
        try:
            yield
        finally:
            run(*iptables, "--delete", *rule)

    def failing_probes(self, pod, port):
        """The kubelet cannot reach this port of the pod, but other pods can."""
        rule = ("OUTPUT", "--destination", pod["status"]["podIP"], "--protocol", "tcp", "--dport", str(port), "--jump", "REJECT")
        return self.iptables_rule(pod["spec"]["nodeName"], "filter", *rule)

    def rotate_token_key(self):
        """Restarts the API server with a new signing key and a new issuer. Returns the issuer."""
        def issuer():
            done = attempt("kubectl", "get", "--raw", "/.well-known/openid-configuration")
            return done.returncode == 0 and attempt("kubectl", "get", "--raw", "/readyz").returncode == 0 and json.loads(done.stdout)["issuer"]

        before = wait_for("the API server", issuer)
        (self.work / "rotate").write_text("\n")
        return wait_for("the new issuer", issuer, lambda it: it and it != before, pause=0.2)

    @contextlib.contextmanager
    def unmountable(self, *volumes):
        """No new pod can mount these volumes. A running pod keeps its mount."""
        paths = [self.work / "volumes" / it for it in volumes]
        for path in paths:
            path.rename(path.with_suffix(".away"))
        try:
            yield
        finally:
            for path in paths:
                path.with_suffix(".away").rename(path)

    @contextlib.contextmanager
    def dns_cache(self, seconds):
        corefile = self.work / "Corefile"
        before = corefile.read_text()
        self.reload_dns(re.sub(r"\b(ttl|cache) \d+", rf"\1 {seconds}", before))
        try:
            yield
        finally:
            self.reload_dns(before)

    def reload_dns(self, settings):
        def reloads():
            return (self.work / "logs/coredns.log").read_text().count("Reloading complete")

        before = reloads()
        (self.work / "Corefile.new").write_text(settings)
        (self.work / "Corefile.new").rename(self.work / "Corefile")
        wait_for("CoreDNS reloads", lambda: reloads() >= before + DNS_SERVERS)
