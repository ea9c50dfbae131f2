"""A client for the HTTP APIs. An address is `HOST:PORT`. Each request has its own connection, and uses no proxy."""

import contextlib
import http.client
import json
import urllib.parse

from .waiting import Failed, wait_for


def exchange(address, method, path, body=None, headers=(), timeout=30, tls=None):
    """Sends `body` as JSON. Returns the status, the text and the headers. `tls` is an `ssl.SSLContext`."""
    if tls:
        connection = http.client.HTTPSConnection(address, timeout=timeout, context=tls)
    else:
        connection = http.client.HTTPConnection(address, timeout=timeout)
    text, content_type = (None, {}) if body is None else (json.dumps(body), {"content-type": "application/json"})
    with contextlib.closing(connection):
        connection.request(method, path, text, content_type | dict(headers))
        response = connection.getresponse()
        return response.status, response.read().decode(), response.headers


def call(address, method, path, body=None, headers=(), **options):
    """Returns the status and the decoded JSON."""
    status, text, _ = exchange(address, method, path, body, headers, **options)
    return status, json.loads(text) if text else None


def expect(expected_status, response):
    """Returns the JSON of a response from `call`, or raises if the status is not the expected one."""
    status, body = response
    if status != expected_status:
        raise Failed(f"expected {expected_status}, got {status}: {body}")
    return body


def read(address, path, **options):
    """Returns the JSON of a GET, which must succeed."""
    status, body = call(address, "GET", path, **options)
    assert status == 200, f"GET {path} at {address}: {status} {body}"
    return body


def get(address, path, **options):
    """Returns the JSON of a GET, or None if it fails in any way."""
    try:
        status, body = call(address, "GET", path, timeout=3, **options)
    except (OSError, http.client.HTTPException, ValueError):
        return None
    return body if status == 200 else None


def watch(what, address, path, accept):
    """Reads a lock or claim again at each new revision, until it is accepted. Returns it."""
    query = ""

    def observe():
        nonlocal query
        body = expect(200, call(address, "GET", path + query))
        query = f"?wait_revision={body['revision']}&wait_ms=2000"
        return body

    return wait_for(what, observe, accept, pause=0)


def lock_path(name):
    return "/v1/locks/" + urllib.parse.quote(name, safe="")
