"""The cluster of demo/run (three nodes and two sidecars), and a small client for its HTTP API."""

import http.client
import importlib.machinery
import importlib.util
import json
import os
import urllib.parse

ROOT = os.path.abspath(os.path.join(os.path.dirname(__file__), "..", "..", ".."))


def _load_demo():
    # A plain `import` does not find demo/run, because its name does not end in `.py`.
    loader = importlib.machinery.SourceFileLoader("demo", f"{ROOT}/demo/run")
    module = importlib.util.module_from_spec(importlib.util.spec_from_loader("demo", loader))
    loader.exec_module(module)
    return module


demo = _load_demo()


def start_cluster(binary, directory):
    """Starts the cluster. Only the first sidecar gets the routes for operators and a memory budget."""
    cluster = demo.Cluster(binary, directory, demo.Screen())
    cluster.sidecars[0].command += ["--operator-routes", "--memory-budget=80Mi"]
    cluster.sidecars[1].command.append("--memory-budget=none")
    for node in cluster.cores.values():
        node.command.append("--table-quota=256Mi")
    try:
        cluster.start()
    except BaseException:
        cluster.stop()
        raise
    return cluster


def call(address, method, path, body=None, headers=(), timeout=30):
    """Sends a request. Returns the status and the decoded JSON."""
    connection = http.client.HTTPConnection(address, timeout=timeout)
    try:
        text = None if body is None else json.dumps(body)
        content_type = {} if body is None else {"content-type": "application/json"}
        connection.request(method, path, text, {**content_type, **dict(headers)})
        response = connection.getresponse()
        data = response.read()
        return response.status, json.loads(data) if data else None
    finally:
        connection.close()


def expect(expected_status, response):
    """Returns the JSON of a response from `call`, or raises if the status is not the expected one."""
    status, body = response
    if status != expected_status:
        raise demo.Failed(f"expected {expected_status}, got {status}: {body}")
    return body


def read(address, path):
    """Returns the JSON of a GET, which must succeed."""
    status, body = call(address, "GET", path)
    assert status == 200, f"GET {path} at {address}: {status} {body}"
    return body


def headers(address, path):
    """Returns the status and the headers of a GET. Header names are in lower case."""
    connection = http.client.HTTPConnection(address, timeout=30)
    try:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, {name.lower(): value for name, value in response.getheaders()}
    finally:
        connection.close()


def lock_path(name):
    return "/v1/locks/" + urllib.parse.quote(name, safe="")
