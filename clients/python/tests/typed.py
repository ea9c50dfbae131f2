"""Never runs. `mypy --strict` must refuse the marked lines, since it reports needless marks, and accept the others."""

import sidelock
from sidelock import Client, current_lock

client = Client()
client.lock("a", wiat=3)  # type: ignore[call-arg]
client.try_lock("a", wiat=3)  # type: ignore[call-arg]
client.election("a").campaign("me", priority="high")  # type: ignore[arg-type]
client.lock("a", min_hold_ms=1000)
print(sidelock.__version__, sidelock.missing)  # type: ignore[attr-defined]


@client.lock(lambda order: f"orders/{order}", wait=3)
def token(order: int) -> int:
    with client.lock("b"):
        return current_lock().token


token("1")  # type: ignore[arg-type]
