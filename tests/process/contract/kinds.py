"""One interface to the four kinds of claim. A request returns its outcome: a state, or the code of a problem."""

import contextlib
import http.client
import json
import socket
import uuid

from deployment import PATIENCE, TTL_MS, eventually
from pykit import lock_path


def equal(seen, expected):
    assert seen == expected, f"got {seen!r}, expected {expected!r}"


class Claim:
    """A claim that is not requested yet. Others recognise it by its owner, because its id may be secret."""

    sidecar_options = ()

    def __init__(self, sidecar, lock, claim_id=None, **fields):
        self.sidecar, self.lock, self.id = sidecar, lock, claim_id or uuid.uuid4().hex
        self.body = {"lock": lock, "ttl_ms": TTL_MS, "owner": f"owner-{uuid.uuid4().hex[:8]}", **fields}
        self.owner = self.body["owner"]
        self.answer = None

    def take(self):
        equal(self.request(), "granted")
        return self


class HttpClaim(Claim):
    @property
    def path(self):
        return f"/v1/claims/{self.id}"

    def request(self):
        return self.finish(self.send())

    def send(self):
        """Sends the request, and returns the connection on which the answer will come."""
        connection = http.client.HTTPConnection(self.sidecar.http, timeout=PATIENCE)
        connection.request("PUT", self.path, json.dumps(self.body), {"content-type": "application/json"})
        return connection

    def finish(self, connection):
        with contextlib.closing(connection):
            self.answer = json.load(connection.getresponse())
        return self.answer.get("code") or self.answer["state"]

    def view(self):
        return self.sidecar.read(self.path)

    def state(self):
        view = self.view()
        return view["state"], view.get("reason")

    def token(self):
        return self.view()["token"]

    def renew(self, **fields):
        _, self.answer = self.sidecar.call("POST", f"{self.path}/renew", fields)
        return self.answer.get("code") or self.answer["state"]

    def release(self, headers=()):
        status, self.answer = self.sidecar.call("DELETE", self.path, headers=headers)
        return {204: "released", 202: "accepted"}.get(status) or self.answer["code"]


class SessionClaim(HttpClaim):
    sidecar_options = ("--no-delegations",)


class DelegatedClaim(HttpClaim):
    def take(self):
        """Uses the lock until the sidecar grants it by itself."""
        eventually(self.use_once)
        super().take()
        equal(self.answer["local"], True)
        return self

    def use_once(self):
        earlier = HttpClaim(self.sidecar, self.lock).take()
        is_local = earlier.answer["local"]
        equal(earlier.release(), "released")
        return is_local


class DurableClaim(HttpClaim):
    def __init__(self, *arguments, **fields):
        super().__init__(*arguments, durable=True, **fields)


# The text of a Redis error for each code of the HTTP API.
REDIS_ERRORS = {"NOQUORUM": "no-quorum", "stopping": "draining", "claims": "quota-exceeded",
                "at most": "invalid-request"}


class RedisLock(Claim):
    """The id is the value of the key, and the owner starts with the name of the client."""

    def take(self):
        super().take()
        [holder] = self.sidecar.read(f"{lock_path(self.lock)}?consistency=linearizable")["holders"]
        equal(holder["owner"].split(".")[0], self.body["owner"])
        self.owner = holder["owner"]
        return self

    def command(self, *words):
        """Returns the first line of the reply."""
        host, port = self.sidecar.redis.split(":")
        with socket.create_connection((host, port), PATIENCE) as connection, connection.makefile("rb") as replies:
            for command in (("CLIENT", "SETNAME", self.body["owner"]), words):
                parts = "".join(f"${len(str(word))}\r\n{word}\r\n" for word in command)
                connection.sendall(f"*{len(command)}\r\n{parts}".encode())
                self.answer = replies.readline().decode().strip()
        return self.answer

    def outcome(self, outcomes, *words):
        reply = self.command(*words)
        return outcomes.get(reply) or next((code for text, code in REDIS_ERRORS.items() if text in reply), reply)

    def request(self):
        outcomes = {"+OK": "granted", "$-1": "lock-held"}
        return self.outcome(outcomes, "SET", self.lock, self.id, "NX", "PX", self.body["ttl_ms"])

    def token(self):
        return int(self.command("SIDELOCK.TOKEN", self.lock, self.id).removeprefix(":"))

    def renew(self):
        outcomes = {"+OK": "granted", "$-1": "claim-lost"}
        return self.outcome(outcomes, "SET", self.lock, self.id, "IFEQ", self.id, "PX", self.body["ttl_ms"])

    def release(self):
        return self.outcome({":1": "released", ":0": "claim-lost"}, "DELIFEQ", self.lock, self.id)


KINDS = {"session": SessionClaim, "delegated": DelegatedClaim, "durable": DurableClaim, "Redis": RedisLock}
