"""What the Python tests and the demo share. It needs only the standard library, and the folder `tests` in `sys.path`.

    with Cluster(binary, directory, sidecars=2) as cluster:
        cluster.start()
        cluster.wait_for_leader().kill()
"""

from pathlib import Path

from .certificates import Certificates
from .client import call, exchange, expect, get, lock_path, read, watch
from .cluster import Cluster
from .processes import Process, clean_environment, reserve_address, reserve_port, run, stop_all, wait_until_stopped
from .releases import released_commits
from .report import Report
from .servers import DevServer, Sidecar
from .slow_disks import SlowDisks
from .waiting import WAIT_SECONDS, Failed, eventually, join_all, read_line, wait_for

__all__ = [
    "ROOT", "WAIT_SECONDS", "Certificates", "Cluster", "DevServer", "Failed", "Process", "Report", "Sidecar", "SlowDisks",
    "call", "clean_environment", "eventually", "exchange", "expect", "get", "join_all", "lock_path", "read", "read_line",
    "released_commits", "reserve_address", "reserve_port", "run", "stop_all", "wait_for", "wait_until_stopped", "watch",
]

ROOT = Path(__file__).resolve().parents[2]
