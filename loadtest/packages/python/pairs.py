"""Prints the pairs per second of one thread: pairs package|plain|redis SECONDS LOCK"""
# mypy: disable-error-code="import-not-found"

import http.client
import json
import os
import sys
import time
from collections.abc import Callable

import redis
import sidelock

way, seconds, name = sys.argv[1], float(sys.argv[2]), sys.argv[3]


def rate(pair: Callable[[], None], duration: float) -> float:
    count, began = 0, time.monotonic()
    while (elapsed := time.monotonic() - began) < duration:
        pair()
        count += 1
    return count / elapsed


def main() -> None:
    client = sidelock.Client()
    sidecar = http.client.HTTPConnection(os.environ["SIDELOCK_URL"].removeprefix("http://"))
    server = redis.Redis.from_url("redis://" + os.environ["REDIS_ADDRESS"]) if way == "redis" else None

    def package() -> None:
        with client.lock(name, wait=5):
            pass

    def plain() -> None:
        body = json.dumps({"lock": name, "wait_ms": 5000}).encode()
        sidecar.request("POST", "/v1/claims", body, {"content-type": "application/json"})
        sidecar.request("DELETE", "/v1/claims/" + json.load(sidecar.getresponse())["claim_id"])
        sidecar.getresponse().read()

    def with_redis() -> None:
        assert server
        with server.lock(name, timeout=10, blocking_timeout=5):
            pass

    pair = {"package": package, "plain": plain, "redis": with_redis}[way]
    rate(pair, seconds / 2)
    print(rate(pair, seconds))
    sidecar.close()


main()
