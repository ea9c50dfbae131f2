"""Tests identities and access rules on a real node: Helm's certificates, service account tokens, custom rules.

The test signs the tokens with its own key. The node gets the public key from the chart's values.
"""

import base64
import http.client
import json
import os
import subprocess
import time

from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import padding, rsa

from cluster import StatefulSet, free_ports, wait_for
from helm import find

ISSUER = "https://kubernetes.default.svc.cluster.local"
TEST = "system:serviceaccount:locks:sidelock-test"
RUN_SECONDS = 60


def encoded(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def number(value):
    return encoded(value.to_bytes((value.bit_length() + 7) // 8, "big"))


class Signer:
    """Issues tokens like an API server."""

    def __init__(self):
        self.key = rsa.generate_private_key(public_exponent=65537, key_size=2048)

    def jwks(self):
        public = self.key.public_key().public_numbers()
        key = {"kty": "RSA", "alg": "RS256", "use": "sig", "kid": "one", "n": number(public.n), "e": number(public.e)}
        return json.dumps({"keys": [key]})

    def token(self, subject):
        now = int(time.time())
        claims = {"iss": ISSUER, "aud": ["sidelock"], "sub": subject, "iat": now, "nbf": now, "exp": now + 600}
        parts = [encoded(json.dumps(part).encode()) for part in ({"alg": "RS256", "kid": "one"}, claims)]
        signature = self.key.sign(".".join(parts).encode(), padding.PKCS1v15(), hashes.SHA256())
        return ".".join([*parts, encoded(signature)])


class Sidecar:
    """The test pod's sidecar, with the rendered arguments and its own port."""

    def __init__(self, nodes, pod, token, name):
        api, admin = free_ports(2)
        self.address, self.home = f"127.0.0.1:{api}", f"{nodes.home}/{name}"
        os.makedirs(self.home)
        with open(f"{self.home}/token", "w") as file:
            file.write(token)
        container = pod["spec"]["initContainers"][0]
        arguments = [nodes.with_local_addresses(it).replace("--admin=[::]:5628", f"--admin=127.0.0.1:{admin}") for it in container["args"]]
        files = {"SIDELOCK_TLS_CA": f"{nodes.home}/ca.crt", "SIDELOCK_TOKEN_FILE": f"{self.home}/token"}
        variables = {it["name"]: files[it["name"]] for it in container["env"]}
        self.process = subprocess.Popen(
            [nodes.sidelock, *arguments, f"--http={self.address}"], env=os.environ | variables, stdin=subprocess.DEVNULL,
            stdout=nodes.log, stderr=nodes.log, start_new_session=True,
        )

    def claim(self, lock):
        """Takes and releases a lock. Returns (status, problem code or claim state), or None if the sidecar is not up."""
        connection = http.client.HTTPConnection(self.address, timeout=10)
        try:
            body = json.dumps({"lock": lock, "wait_ms": 5000, "ttl_ms": 2000})
            connection.request("POST", "/v1/claims", body, {"content-type": "application/json"})
            answer = connection.getresponse()
            result = json.loads(answer.read())
            if answer.status == 201:
                connection.request("DELETE", f"/v1/claims/{result['claim_id']}")
                connection.getresponse().read()
            return answer.status, result.get("code") or result.get("state")
        except (OSError, http.client.HTTPException):
            return None
        finally:
            connection.close()

    def decided(self, lock):
        """Repeats the claim until the cluster has decided on it."""
        return wait_for(f"a decision on {lock}", lambda: (it := self.claim(lock)) and it[0] != 503 and it, 30)

    def stop(self):
        self.process.kill()
        self.process.wait()


def check(world):
    if not world.sidelock:
        world.report.ignore("identities on a real node", "needs --sidelock")
        return
    ok, signer = world.report.ok, Signer()
    values = {
        "core": {"replicas": 1},
        "tokens": {"source": "values", "issuer": ISSUER, "jwks": signer.jwks()},
        "rules": [{"identities": ["system:serviceaccount:shop:*"], "prefixes": ["shop/"], "may": ["read", "claim"]}],
    }
    objects = world.helm.objects("default", values)
    home = os.path.join(world.work, "identity")
    os.makedirs(home)
    nodes, running = StatefulSet(world.sidelock, home, objects), []
    pod = find(objects, "Pod", "sidelock-test")
    try:
        nodes.scale(1)
        if not ok("`cluster status` works with the node's certificate", nodes.voters(1)):
            return
        callers = {"test": signer.token(TEST), "shop": signer.token("system:serviceaccount:shop:till"), "forged": Signer().token(TEST)}
        sidecars = {name: Sidecar(nodes, pod, token, name) for name, token in callers.items()}
        running += sidecars.values()
        for name, lock, wanted in (
            ("test", "sidelock-test/it", (201, "granted")), ("test", "shop/1", (403, "forbidden")),
            ("shop", "shop/1", (201, "granted")), ("shop", "sidelock-test/it", (403, "forbidden")),
        ):
            result = sidecars[name].decided(lock)
            ok(f"claim by {name} on {lock}: {wanted[1]}", result == wanted, str(result))
        # The sidecar may not listen yet. Once it does, it tries to reach the cluster for some seconds before it returns 503.
        result = wait_for("an answer", lambda: sidecars["forged"].claim("sidelock-test/it"), 30)
        ok("the nodes refuse a token with a wrong signature", result is not None and result[0] == 503, str(result))
        arguments = [nodes.sidelock if it == "/sidelock" else it for it in pod["spec"]["containers"][0]["args"]]
        ran = subprocess.run(
            [nodes.sidelock, *arguments], env=os.environ | {"SIDELOCK_URL": f"http://{sidecars['test'].address}"},
            stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=RUN_SECONDS,
        )
        ok("`sidelock run` runs the test pod's command", ran.returncode == 0 and "sidelock" in ran.stdout, ran.stdout + ran.stderr[:600])
    finally:
        for sidecar in running:
            sidecar.stop()
        nodes.stop_all()
