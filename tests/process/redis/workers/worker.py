"""The Python libraries. `../worker_process.py` describes the protocol.

A kind is a function of a URL and a name. It returns `take(wait)`, which returns whether it has got the lock, and `release()`.
A Redlock library can get several URLs, with commas between them.
The functions import their libraries themselves, because the two environments do not have the same ones.
"""

import asyncio
import contextlib
import functools
import importlib.metadata
import importlib.util
import logging
import sys
import time
import uuid

import redis

TTL = 600  # seconds
PAUSE = 0.05  # seconds between two attempts
client = functools.cache(functools.partial(redis.Redis.from_url, socket_timeout=TTL))
running = contextlib.ExitStack()


def polling(attempt):
    """The `take` of a library that cannot wait."""
    def take(wait):
        while not (is_taken := attempt()) and wait:
            time.sleep(PAUSE)
        return is_taken

    return take


def redis_py(url, name):
    lock = client(url).lock(name, timeout=TTL)
    return lambda wait: lock.acquire(blocking=wait), lock.release


def python_redis_lock(url, name, **options):
    import redis_lock
    lock = redis_lock.Lock(client(url), name)
    return lambda wait: lock.acquire(blocking=wait, **options), lock.release


@functools.cache
def django_caches(url):
    from django.conf import settings
    from django.core.cache import caches
    settings.configure(CACHES={
        "default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": url},
        "django-redis": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": url},
    })
    return caches


def django_cache(url, name):
    cache = django_caches(url)["default"]
    return polling(lambda: cache.add(name, uuid.uuid4().hex, TTL)), lambda: cache.delete(name)


def django_redis(url, name):
    lock = django_caches(url)["django-redis"].lock(name, timeout=TTL)
    return lambda wait: lock.acquire(blocking=wait), lock.release


@functools.cache
def celery_task(url):
    """Starts a Celery worker in a thread. Returns a task that calls the lock of redis-py."""
    from celery import Celery
    from celery.contrib.testing.worker import start_worker
    app = Celery(broker="memory://", backend="cache+memory://")
    app.conf.update(broker_transport_options={"polling_interval": PAUSE}, worker_redirect_stdouts=False)
    lock_of = functools.cache(lambda name: client(url).lock(name, timeout=TTL))

    @app.task
    def call(name, method, **options):
        return getattr(lock_of(name), method)(**options)

    running.enter_context(start_worker(app, perform_ping_check=False))
    return call


def celery(url, name):
    def call(method, **options):
        return celery_task(url).delay(name, method, **options).get(interval=PAUSE, disable_sync_subtasks=False)

    return lambda wait: call("acquire", blocking=wait), lambda: call("release")


def pottery(url, name):
    from pottery import Redlock
    per_second = 1000 if importlib.metadata.version("pottery").startswith(("1.", "2.")) else 1
    lock = Redlock(key=name, masters=set(map(client, url.split(","))), auto_release_time=TTL * per_second)
    return lambda wait: lock.acquire(blocking=wait), lock.release


@functools.cache
def aioredlock_manager(url):
    from aioredlock import Aioredlock
    return Aioredlock(url.split(","), retry_count=1), running.enter_context(asyncio.Runner()).run


def aioredlock(url, name):
    from aioredlock import LockError
    (manager, run), held = aioredlock_manager(url), []

    async def attempt():
        try:
            held.append(await manager.lock(name, lock_timeout=TTL))
        except LockError:
            # A task releases the servers that have granted, and the loop runs only during a call.
            await asyncio.gather(*(it for it in asyncio.all_tasks() if it.get_coro().__name__ == "cleanup"))
        return bool(held)

    return polling(lambda: run(attempt())), lambda: run(manager.unlock(held.pop()))


def sherlock(url, name):
    from sherlock import RedisLock
    lock = RedisLock(name, client=client(url), expire=TTL, timeout=TTL)
    return lambda wait: lock.acquire(blocking=wait), lock.release


def redlock_py(url, name):
    from redlock import Redlock
    manager, held = Redlock([client(it) for it in url.split(",")], retry_count=1, retry_delay=PAUSE), []

    def attempt():
        if lock := manager.lock(name, TTL * 1000):
            held.append(lock)
        return bool(held)

    return polling(attempt), lambda: manager.unlock(held.pop())


@functools.cache
def tooz_coordinator(url):
    from tooz import coordination
    coordinator = coordination.get_coordinator(f"{url}?timeout={TTL}", uuid.uuid4().hex.encode())
    coordinator.start()
    running.callback(coordinator.stop)
    return coordinator


def tooz(url, name):
    coordinator = tooz_coordinator(url)
    lock = coordinator.get_lock(name.encode())

    def release():
        # The coordinator only logs a renewal that fails.
        coordinator.heartbeat()
        assert lock.heartbeat() and lock.release()

    return lambda wait: lock.acquire(blocking=wait), release


def dramatiq(url, name):
    from dramatiq.rate_limits import ConcurrentRateLimiter
    from dramatiq.rate_limits.backends import RedisBackend
    mutex, held = ConcurrentRateLimiter(RedisBackend(client=client(url)), name, limit=1), contextlib.ExitStack()
    return polling(lambda: held.enter_context(mutex.acquire(raise_on_failure=False))), held.close


@functools.cache
def prefect_manager(url):
    # Without their `__init__.py`, which would import all of Prefect: see newest/without-dependencies.txt.
    for package in ("prefect", "prefect_redis"):
        sys.modules[package] = importlib.util.module_from_spec(importlib.util.find_spec(package))
    from prefect_redis.locking import RedisLockManager
    return RedisLockManager(connection_url=url)


def prefect(url, name):
    manager, holder = prefect_manager(url), uuid.uuid4().hex
    return lambda wait: manager.acquire_lock(name, holder, None if wait else 0), lambda: manager.release_lock(name, holder)


@functools.cache
def singleton_task(url, name):
    from celery import Celery
    from celery_singleton import Singleton
    app = Celery(broker="memory://", set_as_current=False)
    app.conf.update(singleton_backend_url=url, singleton_key_prefix=name, singleton_raise_on_duplicate=True)
    # All apps of a process share the broker, and the worker of `celery_task` reads the default queue.
    app.conf.task_default_queue = "unread"

    @app.task(base=Singleton, shared=False)
    def nothing():
        pass

    return nothing


def celery_singleton(url, name):
    """A task is locked from when it is queued until it has run."""
    from celery_singleton import DuplicateTaskError
    task = singleton_task(url, name)

    def attempt():
        with contextlib.suppress(DuplicateTaskError):
            return bool(task.delay())
        return False

    return polling(attempt), lambda: task.apply(throw=True)


KINDS = {it.__name__.replace("_", "-"): it for it in (
    redis_py, python_redis_lock, django_cache, django_redis, celery, pottery, aioredlock, sherlock, redlock_py,
    tooz, dramatiq, prefect, celery_singleton)}
releases = {}


def run(kind, address, action, name):
    if action == "unlock":
        releases[name]()
        return True
    options = {"timeout": 2} if action == "wait-2s" else {}
    take, releases[name] = KINDS[kind](",".join(f"redis://{it}" for it in address.split(",")), name, **options)
    return take(action != "try")


logging.disable(logging.WARNING)
with running:
    for line in sys.stdin:
        try:
            print(str(run(*line.split())).lower(), flush=True)
        except Exception as error:
            print("error", repr(error), flush=True)
