"""Signs the tokens of service accounts, as a Kubernetes API server does. It needs the program `openssl`."""

import base64
import functools
import json
import subprocess
import threading
import time
from pathlib import Path

from .processes import run

ISSUER, AUDIENCE = "https://kubernetes.default.svc", "sidelock"
TTL_SECONDS = 3_600
_key_guard = threading.Lock()


@functools.cache
def _key_and_modulus() -> tuple[str, bytes]:
    """One key serves all issuers of a process, because finding its primes can take a second."""
    key = run("openssl", "genrsa", "2048").stdout
    return key, bytes.fromhex(run("openssl", "rsa", "-noout", "-modulus", stdin=key).stdout.removeprefix("Modulus="))


def _encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


class TokenIssuer:
    """A node with `node_flags` accepts its tokens."""

    def __init__(self, directory: Path) -> None:
        with _key_guard:
            key, modulus = _key_and_modulus()
        self._key_file, jwks = directory / "issuer-key.pem", directory / "jwks.json"
        self._key_file.write_text(key)
        jwks.write_text(json.dumps({"keys": [{"kid": "1", "alg": "RS256", "kty": "RSA", "n": _encode(modulus), "e": "AQAB"}]}))
        self.node_flags = [f"--token-jwks={jwks}", f"--token-issuer={ISSUER}", f"--token-audience={AUDIENCE}"]

    def token(self, subject: str, ttl_seconds: int = TTL_SECONDS) -> str:
        now = int(time.time())
        claims = {"iss": ISSUER, "aud": [AUDIENCE], "sub": subject, "nbf": now, "exp": now + ttl_seconds}
        message = ".".join(_encode(json.dumps(part).encode()) for part in ({"alg": "RS256", "kid": "1"}, claims))
        signature = subprocess.check_output(["openssl", "dgst", "-sha256", "-sign", self._key_file], input=message.encode(), timeout=180)
        return f"{message}.{_encode(signature)}"
