"""Two pipelines deploy in turn under a durable lock. Each step is a command of its own.

pods: 2
events: failover
"""

import subprocess
import time

from jobs import Job, is_running


def sidelock(*arguments: str) -> str:
    return subprocess.check_output(["sidelock", *arguments], text=True).strip()


while is_running():
    with Job("deploy/prod") as job:
        try:
            claim = sidelock("acquire", "deploy/prod", "--ttl", "30m", "--wait", "10s")
            job.acquired()
            try:
                for _ in range(2):
                    sidelock("renew", claim, "--ttl", "30m")
                    time.sleep(0.05)
            finally:
                sidelock("release", claim)
        except subprocess.CalledProcessError as error:
            job.outcome = f"{error.cmd[1]}-exit-{error.returncode}"
