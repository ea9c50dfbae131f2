"""Runs the injector with the rendered arguments, sends it a pod as an API server would, and checks the changes.

The request uses the name, path and CA of the webhook configuration, so it fails if the certificate is for another name.
"""

import base64
import http.client
import json
import os
import socket
import ssl

from helm import HELM_CERTIFICATES, find
from pykit import Process, reserve_port

WEBHOOK = "0-sidelock-injector.locks"
VALUES = {
    "by default": {},
    "without tokens": {"tokens": {"enabled": False}},
    "in plaintext": {"tls": {"enabled": False}, "tokens": {"enabled": False}},
}
POD = {"metadata": {"labels": {"sidelock.dev/inject": "true"}}, "spec": {"containers": [{"name": "app", "image": "app:1"}]}}
REQUEST = {
    "uid": "one", "kind": {"group": "", "version": "v1", "kind": "Pod"}, "resource": {"group": "", "version": "v1", "resource": "pods"},
    "namespace": "shop", "operation": "CREATE", "object": POD,
}


class Injector(Process):
    """The injector. Only paths and ports of the rendered arguments are replaced."""

    def __init__(self, sidelock, home, objects):
        os.makedirs(home)
        self.client = find(objects, "MutatingWebhookConfiguration", WEBHOOK)["webhooks"][0]["clientConfig"]
        for secret, files in {"sidelock-injector-tls": ("tls.crt", "tls.key"), "sidelock-core-tls": ("ca.crt",)}.items():
            data = (find(objects, "Secret", secret) or {"data": {}})["data"]
            for name in set(files) & set(data):
                with open(f"{home}/{name}", "wb") as file:
                    file.write(base64.b64decode(data[name]))
        self.port = reserve_port()
        container = find(objects, "Deployment", "sidelock-injector")["spec"]["template"]["spec"]["containers"][0]
        moved = {"/etc/sidelock/tls": home, "/etc/sidelock/ca": home, "[::]:8443": f"127.0.0.1:{self.port}"}
        arguments = list(container["args"])
        for there, here in moved.items():
            arguments = [it.replace(there, here) for it in arguments]
        # There is no API server that the injector could ask for the version.
        command = [sidelock, *arguments, "--kubernetes-version=1.33"]
        super().__init__("the injector", command, f"{home}/log")

    def reviewed(self):
        """The response to a review of a pod, or None if the injector is not up."""
        service = self.client["service"]
        name = f"{service['name']}.{service['namespace']}.svc"
        trust = ssl.create_default_context(cadata=base64.b64decode(self.client["caBundle"]).decode())
        connection = http.client.HTTPConnection(name, timeout=10)
        try:
            connection.sock = trust.wrap_socket(socket.create_connection(("127.0.0.1", self.port), 10), server_hostname=name)
            body = json.dumps({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "request": REQUEST})
            connection.request("POST", service["path"], body, {"content-type": "application/json"})
            return json.loads(connection.getresponse().read())["response"]
        except ConnectionRefusedError:
            return None
        finally:
            connection.close()

    def patch(self):
        """The changes to the pod, as {path: value}."""
        response = self.wait_for("a response", self.reviewed)
        return {it["path"]: it["value"] for it in json.loads(base64.b64decode(response["patch"]))}


def patch_with(world, name, values):
    """The changes to a pod by an injector with these values. `name` is that of its folder."""
    injector = Injector(world.sidelock, os.path.join(world.work, name), world.helm.objects("default", HELM_CERTIFICATES | values))
    try:
        injector.start()
        return injector.patch()
    finally:
        injector.kill()


def check(world):
    if not world.sidelock:
        world.report.ignore("pods of a real injector", "needs --sidelock")
        return
    for number, (how, values) in enumerate(VALUES.items()):
        check_patch(world.report, how, patch_with(world, f"injected-{number}", values))
    sidecar = patch_with(world, "injected-shared", {"sharedPrefixes": ["shared/", "db:"]})["/spec/initContainers"][0]
    variable = {"name": "SIDELOCK_SHARED_PREFIXES", "value": "shared/,db:"}
    world.report.ok("the sidecar gets the shared prefixes", variable in sidecar["env"], str(sidecar["env"]))


def check_patch(report, how, patch):
    """Checks the sidecar's token and CA."""
    container, volumes = patch["/spec/initContainers"][0], patch["/spec/volumes"]
    sources = [source for volume in volumes for source in volume.get("projected", {}).get("sources", [])]
    audiences = [source["serviceAccountToken"]["audience"] for source in sources if "serviceAccountToken" in source]
    wanted = ["sidelock"] if how == "by default" else []
    report.ok(f"{how}: audiences of the sidecar's tokens: {wanted}", audiences == wanted, str(sources))
    report.ok(f"{how}: the sidecar uses a token if there is one", ("--token-file" in container["args"]) == bool(wanted), str(container["args"]))
    secured = how != "in plaintext"
    report.ok(f"{how}: the sidecar gets the CA if there is TLS", ("--tls-ca" in container["args"]) == secured == bool(sources), str(container["args"]))
