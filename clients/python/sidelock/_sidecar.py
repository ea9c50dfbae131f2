"""The address of a sidecar, and the credentials for it."""

import os
import urllib.parse
from pathlib import Path
from typing import NamedTuple

from ._errors import LockError, is_out_of_files, no_answer
from ._log import warn_rarely

File = str | os.PathLike[str]

_last_tokens: dict[File, str] = {}


class Sidecar(NamedTuple):
    url: str
    token_file: File | None
    api_token: str | None = None
    ca_file: File | None = None

    def __repr__(self) -> str:
        return f"<sidecar {self.url}>"  # without the token: error trackers print local variables

    def token(self) -> str | None:
        if not (file := self.token_file):
            return self.api_token
        try:
            token = Path(file).read_text().strip()
        except (OSError, ValueError) as error:
            if not is_out_of_files(error):
                raise LockError("unauthorized", f"cannot read the token file: {error}") from error
            if file not in _last_tokens:
                raise no_answer(self.url, error) from error
            return _last_tokens[file]
        if not token.isprintable():
            raise LockError("unauthorized", f"the token file {file} must have one line of text")
        _last_tokens[file] = token
        return token


def sidecar(url: str | None, token_file: File | None, api_token: str | None = None, ca_file: File | None = None) -> Sidecar:
    """With the defaults from the environment."""
    url = url or os.environ.get("SIDELOCK_URL") or "http://127.0.0.1:5625"
    _check_url(url)
    if not token_file and not api_token:
        token_file, api_token = os.environ.get("SIDELOCK_API_TOKEN_FILE"), os.environ.get("SIDELOCK_API_TOKEN")
    api_token = api_token.strip() if api_token and not token_file else None
    if api_token and not api_token.isprintable():
        raise LockError("unauthorized", "the API token (`api_token` or SIDELOCK_API_TOKEN) must have no control characters")
    return Sidecar(url, token_file or None, api_token, ca_file or os.environ.get("SIDELOCK_API_CA_FILE"))


def _check_url(url: str) -> None:
    place = urllib.parse.urlsplit(url)
    if place.scheme == "https" and place.username is not None:
        raise LockError("invalid-request", "the sidecar's address must have no user or password: set SIDELOCK_API_TOKEN instead")
    try:
        is_https = place.scheme == "https" and place.hostname and place.port != 0 and not place.path.strip("/") and not place.query
    except ValueError:  # the port
        is_https = False
    if not (is_https or (place.scheme == "http" and place.hostname) or (place.scheme == "unix" and place.path)):
        raise LockError("invalid-request", f"the sidecar's address must be http://HOST:PORT, https://HOST[:PORT] or unix:PATH, not {url!r}")
    if place.scheme == "http" and place.path.strip("/"):
        warn_rarely("sidelock: the path in the sidecar's address is ignored: %s", place.path)


def claim_path(claim_id: str) -> str:
    return "/v1/claims/" + urllib.parse.quote(claim_id, safe="")


def lock_path(name: str) -> str:
    return "/v1/locks/" + urllib.parse.quote(name, safe="")
