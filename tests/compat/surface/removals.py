"""Tests the check itself: takes one name of each kind away from a copy of the checkout, from the binary, or from a node."""

import http.server
import shutil
import tempfile
import threading
from pathlib import Path

import commands
import declared
import served

IN_FILES = {
    "metric": "sidelock_build_info", "attribute": "lock.outcome", "chart-value": "replicas", "protobuf": "cluster_id",
    "code": "lock-held", "annotation": "log-level", "rule": "SidelockNoLeader", "label": "cell",
}
IN_COMMANDS = {"command": "healthcheck", "flag": "no-delegations", "variable": "SIDELOCK_PEERS"}


def of_changed_files(tree, copy):
    for folder in ("src", "helm", "docs/reference"):
        shutil.copytree(tree / folder, copy / folder)
    for path in filter(Path.is_file, copy.rglob("*")):
        content = path.read_bytes()
        for name in IN_FILES.values():
            content = content.replace(name.encode(), b"renamed")
        path.write_bytes(content)
    return set(declared.names(copy))


def of_changed_binary(binary, wrapper):
    wrapper.write_text(f'#!/bin/sh\n"{binary}" "$@" | grep -vE \'{"|".join(IN_COMMANDS.values())}\'\n')
    wrapper.chmod(0o755)
    return set(commands.names(wrapper))


class ReducedNode(http.server.BaseHTTPRequestHandler):
    """Has no route /v1/waits, and no field `items` in its list of locks."""

    def do_GET(self):
        self.send_response_only(404 if self.path == "/v1/waits" else 200)
        self.send_header("content-type", "application/json")
        self.end_headers()
        self.wfile.write(b'{"renamed": []}')


def of_reduced_node(binary):
    with http.server.HTTPServer(("127.0.0.1", 0), ReducedNode) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        node = f"127.0.0.1:{server.server_port}"
        found = {it for path in served.READS for it in served.answer(node, "GET", path)}
        found |= set(served.printed(binary, node, node, "locks list"))
        server.shutdown()
    return found


def surfaces(binary, tree):
    """Yields the kind, the name that was taken away, and the names that remain."""
    with tempfile.TemporaryDirectory(prefix="sidelock-removals-") as directory:
        for removed, after in [
            (IN_FILES, of_changed_files(tree, Path(directory))),
            (IN_COMMANDS, of_changed_binary(binary, Path(directory, "sidelock"))),
            ({"route": "/v1/waits", "field": "/v1/locks?limit=1", "output": "locks list"}, of_reduced_node(binary)),
        ]:
            yield from ((kind, name, after) for kind, name in removed.items())
