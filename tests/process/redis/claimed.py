"""The libraries that docs/reference/redis.md names as working, and the versions that workers/oldest and workers/newest pin."""

import json
import re
import subprocess
from typing import NamedTuple

from harness import HERE

AGES = ("oldest", "newest")
PAGE = HERE / "../../../docs/reference/redis.md"
# Debian 12's package, which scripts/setup installs. PHP's own registry is not available to CI.
SYMFONY = "5.4"


class Waiting(NamedTuple):
    """Patterns in the waiter's traffic (see relay.py), in which NAME stands for the lock."""

    begun: str
    woken: str | None = None


# A first attempt can take two requests, so only the third shows that one was refused.
POLLS = Waiting(r"(^> .*NAME(?s:.*?)){3}")
# A subscriber tries once more, in case it has missed the release. After that reply, only a message can wake it.
SUBSCRIBES = Waiting(r"^< .* p?subscribe (?s:.*)^> .*NAME(?s:.*)^< (?!\+PONG)", r"^< .* p?message .*NAME")
# Spring subscribes once, when `try` is refused. Its `lock` tries twice before it waits.
HAS_SUBSCRIBED = Waiting(r"(^> .*NAME(?s:.*?)){2}^< (?!\+PONG)", SUBSCRIBES.woken)
BLOCKS = Waiting(r"^> .* BLPOP .*NAME", r"^< .* lock-signal:NAME")


class Library(NamedTuple):
    title: str  # on the page
    language: str
    package: str
    kinds: dict[str, Waiting]


LIBRARIES = [
    Library("Redisson", "java", "redisson", {"RLock": SUBSCRIBES, "RFencedLock": SUBSCRIBES, "spin-lock": POLLS}),
    Library("Spring Integration", "java", "spring-integration-redis", {"SPIN_LOCK": POLLS, "PUB_SUB_LOCK": HAS_SUBSCRIBED}),
    Library("ShedLock for Spring", "java", "shedlock-provider-redis-spring", {"shedlock-spring": POLLS}),
    Library("ShedLock for Jedis", "java", "shedlock-provider-redis-jedis4", {"shedlock-jedis": POLLS}),
    Library("redis-py", "python", "redis", {"redis-py": POLLS}),
    Library("python-redis-lock", "python", "python-redis-lock", {"python-redis-lock": BLOCKS}),
    Library("Django", "python", "django", {"django-cache": POLLS}),
    Library("django-redis", "python", "django-redis", {"django-redis": POLLS}),
    Library("Celery", "python", "celery", {"celery": POLLS}),
    Library("pottery", "python", "pottery", {"pottery": POLLS}),
    Library("aioredlock", "python", "aioredlock", {"aioredlock": POLLS}),
    Library("sherlock", "python", "sherlock", {"sherlock": POLLS}),
    Library("redlock-py", "python", "redlock-py", {"redlock-py": POLLS}),
    Library("tooz", "python", "tooz", {"tooz": POLLS}),
    Library("Dramatiq", "python", "dramatiq", {"dramatiq": POLLS}),
    Library("prefect-redis", "python", "prefect-redis", {"prefect": POLLS}),
    Library("celery-singleton", "python", "celery-singleton", {"celery-singleton": POLLS}),
    Library("ioredis", "node", "ioredis", {"ioredis": POLLS}),
    Library("node-redis", "node", "redis", {"node-redis": POLLS}),
    Library("redlock", "node", "redlock", {"redlock": POLLS}),
    Library("ioredis-lock", "node", "ioredis-lock", {"ioredis-lock": POLLS}),
    Library("redis-semaphore", "node", "redis-semaphore", {"redis-semaphore": POLLS}),
    Library("redsync", "go", "github.com/go-redsync/redsync/v4", {"redsync": POLLS}),
    Library("redislock", "go", "github.com/bsm/redislock", {"redislock": POLLS}),
    Library("symfony/lock", "php", "symfony/lock", {"symfony": POLLS}),
]


def pinned_version(library, age):
    """None if that environment does not have the library, which then has only one version."""
    def read(pattern):
        return "".join(it.read_text() for it in (HERE / "workers" / age).glob(pattern))

    pins = {
        "java": re.findall(r"<artifactId>(.+)</artifactId>\s*<version>(.+)</version>", read("pom.xml")),
        "python": re.findall(r"^(\S+)==(\S+)", read("*.txt"), re.MULTILINE),
        "node": json.loads(read("package.json"))["dependencies"],
        "go": re.findall(r"^\t(\S+) v(\S+)", read("go.mod"), re.MULTILINE),
        "php": {"symfony/lock": SYMFONY} if age == "oldest" else {},
    }
    return dict(pins[library.language]).get(library.package)


def has_claimed_symfony():
    return subprocess.getoutput("dpkg-query --show --showformat='${Version}' php-symfony-lock").startswith(f"{SYMFONY}.")


def tested_ranges():
    """The versions of each title, as the page must print them."""
    return {it.title: " to ".join(dict.fromkeys(filter(None, (pinned_version(it, age) for age in AGES)))) for it in LIBRARIES}


def claimed_ranges():
    """The second and third column of the page's first table, without links."""
    table = re.search(r"(?:^\|.*\n)+", PAGE.read_text(), re.MULTILINE)[0]
    rows = [row.split("|") for row in re.sub(r"\[(.*?)\]\(.*?\)", r"\1", table).splitlines()[2:]]
    return {row[2].strip(): row[3].strip() for row in rows}
