from collections.abc import Callable

from sidelock import Client, LockLost

client = Client()


def checkout(order: str, charge: Callable[[], object]) -> str:
    if not (lock := client.try_lock(f"orders/{order}")):
        return "busy"
    try:
        with lock:
            charge()
            lock.check()
            return "shipped"
    except LockLost:
        return "lost"
