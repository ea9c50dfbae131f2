"""Lets redis-py's own tests clean up: Sidelock has no FLUSHDB, because that would release the locks of other apps."""

import redis
import redis.asyncio

NAMES = ["foo", "bar", "foo1", "foo2"]


def flushdb(client, **_):
    return client.delete(*NAMES)


for client in redis.Redis, redis.asyncio.Redis:
    client.flushdb = client.flushall = flushdb
