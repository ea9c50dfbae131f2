"""The address of a sidecar."""

import os
import urllib.parse
from typing import NamedTuple

from ._errors import LockError


class Sidecar(NamedTuple):
    """Where the sidecar listens, and the file with the token that it requires, if it does."""

    url: str
    token_file: str | os.PathLike[str] | None


def sidecar(url: str | None, token_file: str | os.PathLike[str] | None) -> Sidecar:
    """With the defaults from the environment."""
    url = url or os.environ.get("SIDELOCK_URL") or "http://127.0.0.1:5625"
    place = urllib.parse.urlsplit(url)
    if not (place.scheme == "http" and place.hostname) and not (place.scheme == "unix" and place.path):
        raise LockError("invalid-request", f"the sidecar's address must be http://HOST:PORT or unix:PATH, not {url!r}")
    return Sidecar(url, token_file or os.environ.get("SIDELOCK_API_TOKEN_FILE"))


def claim_path(claim_id: str) -> str:
    return "/v1/claims/" + urllib.parse.quote(claim_id, safe="")


def lock_path(name: str) -> str:
    return "/v1/locks/" + urllib.parse.quote(name, safe="")
