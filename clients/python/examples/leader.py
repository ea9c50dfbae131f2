"""Leads, for as long as it has the lock, and stands by otherwise: leader.py ADDRESS [STEPS]

Start it twice: the second one takes over when you stop the first.
"""

import sys
import threading
import time

from sidelock import Client, LockError

address = sys.argv[1] if len(sys.argv) > 1 else "localhost:8080"
steps = int(sys.argv[2]) if len(sys.argv) > 2 else sys.maxsize

while steps > 0:
    lost = threading.Event()
    try:
        # Everybody can read the value: GET /v1/locks/leader%2Fexample
        with Client().election("leader/example").campaign(address, on_loss=lambda _: lost.set()) as held:
            print(f"{address} leads with token {held.token}", flush=True)
            while steps > 0 and not lost.wait(0.1):
                steps -= 1  # one step of the work; send held.token with all that it writes
    except LockError as error:
        print(f"{address} does not lead: {error}", flush=True)
        time.sleep(1)
