"""The process that drives one client package. It reads one step a line, and answers each with one line of JSON.

A step names its lock object in `as`, and the sidecar in `url` and `token_file`. The answer is {"ok": true} unless the list
says more. An error is {"code": "lock-held", "retryable": true, "detail": "..."}, with its printed `message`, and with `trace_id`,
`holder_owner`, `holder_identity` and `holder_program`, which are null if the error has none.

    lock       claims `lock` or `locks` with `wait_ms` or `forever`, `ttl_ms`, `fields`, `holder_info`, `traceparent`
               and `async_release`, if they are there: {"ok": true, "token": 7, "names": ["orders/42"]}
    try        the same, or {"ok": true, "none": true}
    begin      starts a `lock`; `join` waits for it and answers as `lock` does; `cancel` interrupts it
    check      {"ok": true, "safe_for_ms": 9650, "token": 7}: the time left until the deadline
    busy       blocks the thread or the event loop that has taken the lock for `ms`
    release    releases; `leave` ends the block or the object that has the lock
    renew      renews a durable lock for `ttl_ms`; `take-over` does so by the claim id of `of`, and answers as `lock` does
    release-by-id  releases the claim of a durable lock
    lost       waits for the loss: {"code": "claim-lost", "reason": "broken", "late_ms": 0.3}: so long after the deadline
    nest       enters the block form for `lock` in a new thread or task, perhaps `reentrant` or with `async_release`, and
               answers with its token. After `go-on` it runs a block for `inner`, and `join` answers with that token. With
               `parallel`, a child runs the inner block, and the outer one ends at a second `go-on`.
    many       takes `count` locks below `lock`; `release-many` releases them
    keep       takes `count` durable locks below `lock` at once, with one client, and answers when it has all. Each is renewed
               after a third of `ttl_ms`: by the package if it can do that, and else by a thread or task of its own. A call
               that fails with a retryable error is repeated.
    kept       {"ok": true, "lost": 0}: how many of these locks fail `check`.
    read       {"ok": true, "state": "held", "token": 7, "value": "a", "queue_length": 0}
    verify     checks `fencing_token`: {"ok": true, "valid": true}
    campaign   as `begin`, with `value`; `resign` ends the term; `leader` answers {"ok": true, "value": "a"}
    observe    follows the leader; `observed` waits for the next one, and answers as `leader` does
    spawn      starts a child process that lives on: {"pid": 4711}
    work       starts work under `lock` in a new thread or task, in a `form` (FORMS in `run`), and answers when it runs. It
               takes `ttl_ms` and `fields` as `lock` does. The work waits for the package's signal, and then takes
               `wind_down_ms` to end.
    stop       starts a `release` or `resign` (`by`) outside the work; `stopped` waits for that call, and answers for it
    progress   {"told": true, "safe": false, "ended": false}: whether the work has its signal, passes `check`, and has ended
    worked     waits for the form: {"reason": "broken", "code": "claim-lost"}: the signal's reason, and the form's error if any
    finished   waits for a block whose work was told to end by a `stop` with `by` "finish", and answers for that block
    tasks      starts `count` threads or tasks. Each runs a block for `lock`, with `wait_ms`, `ttl_ms` and `fields`, and works for `ms`.
    tally      {"worked": 5, "succeeded": 4, "errors": ["..."]}: how often their work has run, and how their blocks have ended

Steps with a `way` (ways.json) are about giving up. A way is named CALL.MEANS: what the app has called, and how it gives up.

    work       starts the call, which waits without a time limit. With `waits`, the answer comes at once. The work waits for its
               signal or for `finish`, and then takes `wind_down_ms` to end. In the ways of `inside-block`, the block hands
               the work to a thread, task or stage, and gives up on that.
    stop       with `by` "give-up", starts to give up: a timeout begins only now. With `by` "finish", lets the work end, also
               work that has yet to begin.
    stopped    waits until the app's code has given up: {"gave_up": true} if it got its timeout or cancellation, and no result
    progress   as above; `told` is also true if the work itself was cancelled or dropped
"""

import json
import os
import select
import shlex
import subprocess
import sys
import threading
import time
from typing import IO, Any

STEP_MAX = 30  # seconds


def _copy_log(pipe: IO[str], log: list[str]) -> None:
    for line in pipe:
        log.append(line)
        sys.stderr.write(line)


class Driver:
    def __init__(self, language: str, command: str) -> None:
        self.language, self.command = language, command
        self.tokens: dict[str, int] = {}  # the last one of each lock object
        self.deadline = 0.0  # of the step `note-deadline`, in time of `time.monotonic()`
        self.late_ms: list[float] = []
        self._start([], {})

    def _start(self, launcher: list[str], variables: dict[str, str]) -> None:
        self.log: list[str] = []  # the lines of stderr
        command, pipe = [*launcher, *shlex.split(self.command)], subprocess.PIPE
        self.process = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True, env=os.environ | variables)
        threading.Thread(target=_copy_log, args=[self.process.stderr, self.log], daemon=True).start()

    def restart(self, variables: dict[str, str], open_files: int | None) -> None:
        """`open_files` is also the hard limit, because Go, Java and Node raise the soft one."""
        self.kill()
        self._start(["prlimit", f"--nofile={open_files}"] if open_files else [], variables)

    def send(self, step: dict[str, Any]) -> None:
        print(json.dumps(step), file=self.process.stdin, flush=True)

    def answer(self) -> dict[str, Any]:
        assert self.process.stdout
        if not select.select([self.process.stdout], [], [], STEP_MAX)[0]:
            raise TimeoutError(f"no answer within {STEP_MAX} s")
        return dict(json.loads(self.process.stdout.readline() or "{}"))

    def ask(self, step: dict[str, Any]) -> dict[str, Any]:
        self.send(step)
        return self.answer()

    def await_tasks(self, count: int) -> dict[str, Any]:
        """The tally when `count` tasks have ended, or when none has for twice STEP_MAX."""
        before, changed = 0, time.monotonic()
        while True:
            tally = self.ask({"do": "tally", "as": ""})
            if (ended := tally["succeeded"] + len(tally["errors"])) > before:
                before, changed = ended, time.monotonic()
            if ended == count or time.monotonic() - changed > 2 * STEP_MAX:
                return tally
            time.sleep(0.1)

    def threads(self) -> int:
        return len(os.listdir(f"/proc/{self.process.pid}/task"))

    def kill(self) -> None:
        self.process.kill()
        self.process.wait(STEP_MAX)
