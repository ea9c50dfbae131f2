"""python-redis-lock. `../failover` describes the protocol."""

import logging
import sys

import redis
import redis_lock

OPTIONS = {"lock": {}, "try": {"blocking": False}, "wait-2s": {"timeout": 2}}
logging.disable(logging.WARNING)
locks = {}
for line in sys.stdin:
    _, address, action, name = line.split()
    try:
        if action == "unlock":
            locks[name].release()
            result = True
        else:
            locks[name] = redis_lock.Lock(redis.Redis.from_url(f"redis://{address}"), name)
            result = locks[name].acquire(**OPTIONS[action])
        print(str(result).lower(), flush=True)
    except (redis.RedisError, RuntimeError) as error:
        print("error", repr(error), flush=True)
