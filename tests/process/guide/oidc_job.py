"""The CI job of docs/guide/plain-http.md waits for its lock for longer than its first OIDC token lasts."""

import contextlib
import itertools
import json
import os
import signal
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pages
from copies import Copy, living, same
from pykit import clean_environment, lock_path, wait_for
from pykit.production import Credentials, ProductionCluster
from pykit.tokens import TokenIssuer

SUBJECT, SECRET = "repo:shop/cart:ref:refs/heads/main", "secret-of-the-job"
RULES = [{"identities": [SUBJECT], "prefixes": ["shop/deploy/"], "may": ["read", "claim"]}]
FIRST_TOKEN_SECONDS = 15
LEEWAY_SECONDS = 60  # for which the nodes accept an expired token


@contextlib.contextmanager
def token_service(issuer: TokenIssuer) -> Iterator[dict[str, str]]:
    """Yields the variables that GitHub Actions gives a job. The first token is about to expire, and the second request fails."""
    numbers = itertools.count()

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            number = next(numbers)
            if (self.path, self.headers["authorization"]) != ("/?job=1&audience=sidelock", f"Bearer {SECRET}"):
                self.send_error(403)
            elif number == 1:
                self.send_error(503)
            else:
                token = issuer.token(SUBJECT, 300 if number else FIRST_TOKEN_SECONDS - LEEWAY_SECONDS)
                self.send_response(200)
                self.end_headers()
                self.wfile.write(json.dumps({"value": token}).encode())

        def log_message(self, *_: object) -> None:
            pass

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            url = f"http://127.0.0.1:{server.server_port}/?job=1"
            yield {"ACTIONS_ID_TOKEN_REQUEST_URL": url, "ACTIONS_ID_TOKEN_REQUEST_TOKEN": SECRET}
        finally:
            server.shutdown()


def play(binary: str, directory: str) -> None:
    """A second job starts later, and never refreshes. When it drops out of the queue, both first tokens have expired."""
    os.mkdir(directory)
    _, script, _ = pages.scripts_without_a_sidecar()
    same("pauses in the script", script.count("sleep 60"), 1)
    deploy = Path(directory, "deploy.sh")
    deploy.write_text("#!/bin/sh\necho deploying\n")
    deploy.chmod(0o755)
    credentials = Credentials(binary, f"{directory}/tls")
    with ProductionCluster(binary, directory, credentials, rules=RULES, size=1) as cluster, contextlib.ExitStack() as stack:
        living.add(cluster)
        holder, node = cluster.add_machine("holder"), cluster.nodes[1]
        cluster.start()
        node.wait_for_table_version()
        same("the holder's claim", holder.call("PUT", "/v1/claims/held", {"lock": "deploy/prod", "ttl_ms": 600_000})[0], 201)

        def start(name: str, pause: int) -> Copy:
            env = clean_environment(PATH=f"{os.path.dirname(directory)}/bin:{os.environ['PATH']}", TMPDIR=directory, NODES=node.grpc,
                                    **stack.enter_context(token_service(credentials.issuer)))
            job = Copy(name, ["bash", "-euc", script.replace("sleep 60", f"sleep {pause}")], directory, env)
            stack.callback(job.kill, signal.SIGTERM)
            return job

        def wait_for_waiters(count: int) -> None:
            path = f"{lock_path('shop/deploy/prod')}?consistency=linearizable"
            wait_for(f"{count} in the queue", lambda: len(node.get(path)["queue"]) == count)

        refreshing = start("refreshing", pause=2)
        wait_for_waiters(1)
        start("stale", pause=600)
        wait_for_waiters(2)
        wait_for_waiters(1)
        same("the release", holder.call("DELETE", "/v1/claims/held")[0], 204)
        same("the job's output", refreshing.finish(), ["deploying"])
