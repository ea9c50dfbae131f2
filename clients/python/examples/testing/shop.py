from collections.abc import Callable

from sidelock import Client, LockLost

client = Client()


def checkout(order: str, prepare: Callable[[], object], charge: Callable[[], object]) -> str:
    if not (lock := client.try_lock(f"orders/{order}")):
        return "busy"
    try:
        with lock:
            prepare()
            lock.check()  # just before the step that cannot be undone
            charge()
            return "shipped"
    except LockLost:
        return "lost"
