"""Each second, three machines start the same job under `sidelock run`. One runs it.

pods: 3
expected: skipped
"""

import subprocess
import time

from jobs import SECONDS, Job, until

COMMAND = ["sidelock", "run", "-n", "-E", "0", "--min-hold", "500ms", "cron/report", "--", "sh", "-c", "echo started; sleep 0.1"]

for second in range(int(SECONDS)):
    time.sleep(until(second))
    with Job() as job, subprocess.Popen(COMMAND, stdout=subprocess.PIPE) as process:
        if process.stdout and process.stdout.readline():
            job.acquired()
        else:
            job.outcome = "skipped"
        if code := process.wait():
            job.outcome = f"exit-{code}"
