"""An app that holds two locks, and rivals that keep trying to get them through other sidecars."""

import threading

from copies import Wrong, same
from pykit import Sidecar, expect, join_all, reserve_address, wait_for
from reader import words_of

# By the name of the lock. A restore keeps only the durable claim.
CLAIMS = {"session": "/v1/claims/session", "durable": "/v1/claims/durable-0123456789abcdef"}
SESSION_TTL = "60s"  # a busy machine may need long to restart the only node


class Contenders:
    def __init__(self, reader):
        self._reader, self._failures, self._is_over = reader, [], threading.Event()
        self._threads, self.rivals, self.tokens = [], [], {}
        self.holder = self._start_sidecar("holder", {})
        self.holder.wait_for_session()
        for lock, path in CLAIMS.items():
            claim = {"lock": lock, "durable": lock == "durable", "ttl_ms": 600_000, "wait_ms": 20_000}
            self.tokens[lock] = expect(201, self.holder.call("PUT", path, claim))["token"]
        self.add_rival({})

    def _start_sidecar(self, name, changes):
        options = self._reader.sidecar_options | {"--session-ttl": SESSION_TTL} | changes
        sidecar = Sidecar(name, ["sidelock", "sidecar", *words_of(options)], f"{name}.log", self._reader.server_env,
                          http=options.get("--http", "127.0.0.1:5625"))
        sidecar.start()
        sidecar.wait_until_ready()
        return sidecar

    def add_rival(self, changes):
        name = f"rival-{len(self.rivals)}"
        own = {"--http": reserve_address(), "--admin": reserve_address(), "--state-dir": f"/run/{name}"}
        self.rivals.append(self._start_sidecar(name, own | changes))
        self._threads.append(threading.Thread(target=self._contend, args=self.rivals[-1:], daemon=True))
        self._threads[-1].start()

    def _contend(self, rival):
        try:
            while not self._is_over.wait(0.2):
                for lock in CLAIMS:
                    self.refusal(rival, lock)
        except Exception as error:
            self._failures.append(repr(error))

    def refusal(self, rival, lock):
        status, body = rival.call("POST", "/v1/claims", {"lock": lock})
        if status < 400:
            raise Wrong(f"{rival.name} got a lock that is held: {body}")
        return body["code"]

    def wait_for_refusals(self, lock, code):
        for rival in self.rivals:
            wait_for(f"{code} at {rival.name}", lambda at=rival: self.refusal(at, lock), lambda it: it == code)

    def renew(self, lock):
        def renewal():
            return self.holder.call("POST", f"{CLAIMS[lock]}/renew", {})

        return expect(200, wait_for("a renewal", renewal, lambda it: it[0] != 503 and it[1].get("state") != "jeopardy"))

    def check(self):
        """The app has its first grants, and the cluster refuses all rivals for that reason."""
        for lock, token in self.tokens.items():
            claim = self.renew(lock)
            same(f"the {lock} claim", (claim["state"], claim["token"]), ("granted", token))
            self.wait_for_refusals(lock, "lock-held")
        same("the failures of the rivals", self._failures, [])

    def stop_rivals(self):
        self._is_over.set()
        join_all(*self._threads)
        same("the failures of the rivals", self._failures, [])
