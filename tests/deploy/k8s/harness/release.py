"""A release of the chart, and its Sidelock cluster."""

import base64
import contextlib
import http.client
import json
import shlex
import socket
import ssl

from harness.commands import attempt, run, wait_for
from harness.manual import readme_command, shell
from harness.namespace import RESTRICTED, Namespace, is_ready

NAME, CORE = "sidelock", "sidelock-core"
HTTP_PORT = 5627


def component(name):
    return f"app.kubernetes.io/component={name}"


def as_options(values):
    return [f"--set-json={json.dumps(values)}"] if values else []


class Release(Namespace):
    def __init__(self, checkout, namespace="sidelock"):
        super().__init__(namespace)
        self.checkout = checkout

    def install(self, values, *options, checkout=None):
        """Runs the manual's command. All pods of the release must comply with the restricted standard."""
        self.ensure(RESTRICTED)
        arguments = shlex.join([*as_options(values), *options, "--namespace", self.name, "--wait"])
        command = readme_command("helm install sidelock")
        # --set would override the values.
        if "ownNamespace" in values:
            command = command.replace("--set ownNamespace=true", "")
        shell(f"{command} {arguments}", checkout or self.checkout)

    def helm(self, *arguments):
        return run("helm", *arguments, "--namespace", self.name, cwd=self.checkout)

    def upgrade_command(self, values, *options):
        return ["helm", "upgrade", NAME, "helm/sidelock", "--namespace", self.name, "--reuse-values", *as_options(values), *options]

    def upgrade(self, values, *options):
        return run(*self.upgrade_command(values, *options), cwd=self.checkout)

    def attempt_upgrade(self, values, *options):
        return attempt(*self.upgrade_command(values, *options), cwd=self.checkout)

    def values(self):
        """The values that the user has set."""
        return json.loads(self.helm("get", "values", NAME, "--output=json"))

    def secret(self, name):
        return {key: base64.b64decode(value) for key, value in self.get("secret", name)["data"].items()}

    def webhook(self):
        return self.get("mutatingwebhookconfiguration", f"0-sidelock-injector.{self.name}")

    def nodes(self):
        """The pods of the nodes, by name."""
        return self.pods(component("core"))

    def node_uids(self):
        return [it["metadata"]["uid"] for it in self.nodes()]

    def node_logs(self):
        return self.kubectl("logs", "--selector", component("core"), "--tail=-1")

    def sidelock(self, *arguments, ordinal=0):
        """Runs the command line in a node's pod. Returns the completed process."""
        return self.attempt("exec", f"{CORE}-{ordinal}", "--", "/sidelock", *arguments)

    def status(self, ordinal=0):
        done = self.sidelock("cluster", "status", "--json", ordinal=ordinal)
        return json.loads(done.stdout) if done.returncode == 0 else {}

    def make_leader(self, node):
        if self.status()["leader"] != node:
            self.kubectl("exec", f"{CORE}-0", "--", "/sidelock", "cluster", "transfer", str(node))
        wait_for(f"node {node} leads", lambda: self.status().get("leader") == node)

    def incarnations(self):
        """For each node, how many disks it has had."""
        return {it["node"]: it["incarnation"] for it in self.status()["members"]}

    def has_voters(self, count):
        """Whether the nodes 1 to `count` are voters, and there is no other member."""
        status = self.status()
        roles = {it["node"]: it["role"] for it in status.get("members", [])}
        return bool(status.get("leader")) and roles == dict.fromkeys(range(1, count + 1), "voter")

    def is_healthy(self, count=3):
        return [is_ready(it) for it in self.nodes()] == [True] * count and self.has_voters(count)

    def volumes(self):
        """The nodes' volume claims that are not being deleted, by ordinal."""
        claims = self.get("persistentvolumeclaims", "--selector", component("core"))["items"]
        return {int(it["metadata"]["name"].rpartition("-")[2]): it for it in claims if "deletionTimestamp" not in it["metadata"]}

    def volume_names(self, *ordinals):
        volumes = self.volumes()
        return [volumes[it]["spec"]["volumeName"] for it in ordinals]

    def delete_nodes(self, *ordinals):
        self.kubectl("delete", "pod", *(f"{CORE}-{it}" for it in ordinals))

    def wait_rollout(self, name):
        """Unlike `helm --wait`, also waits until the old pods of a Deployment are gone."""
        self.kubectl("rollout", "status", f"deployment/sidelock-{name}", "--timeout=5m")
        wait_for(f"the old pods of the {name} are gone", lambda: all(map(is_ready, self.pods(component(name)))))


@contextlib.contextmanager
def connect(pod, ca, port=HTTP_PORT, name="localhost", client=None):
    """A TLS connection to a pod whose certificate is from this authority."""
    trust = ssl.create_default_context(cadata=ca.decode())
    if client:
        trust.load_cert_chain(*client)
    with socket.create_connection((pod["status"]["podIP"], port), 30) as plain, trust.wrap_socket(plain, server_hostname=name) as secured:
        yield secured


def served_certificate(pod, ca, **where):
    """The pod's certificate as DER, or None if it is from another authority."""
    try:
        with connect(pod, ca, **where) as connection:
            return connection.getpeercert(binary_form=True)
    except ssl.SSLCertVerificationError:
        return None


def http_get(pod, path, ca, client=None):
    """The body of a node's response. `client` has the paths of a certificate and its key."""
    with connect(pod, ca, client=client) as secured:
        connection = http.client.HTTPConnection("localhost")
        connection.sock = secured
        connection.request("GET", path)
        return connection.getresponse().read().decode()
