"""A real Sidelock for tests. With pytest, use the fixtures `sidelock_client` and `sidelock_url` instead."""

import contextlib
import os
import re
import shutil
import signal
import subprocess
import tempfile
import threading
from collections.abc import Iterator

from ._shared_server import turn_at

__all__ = ["dev_server"]

# Seconds.
_START_MAX = 60
_STOP_MAX = 10


@contextlib.contextmanager
def dev_server(binary: str | os.PathLike[str] | None = None) -> Iterator[str]:
    """Runs `sidelock dev` on a free port, and yields its URL. The default program is `SIDELOCK_BIN`, or else `sidelock`.

    With `SIDELOCK_TEST_URL` and without `binary`, it yields that address of a running `sidelock dev` instead. It first waits
    until no other test uses that server, and breaks all locks there."""
    if not binary and (url := os.environ.get("SIDELOCK_TEST_URL", "").rstrip("/")):
        with turn_at(url):
            yield url
    else:
        with _private_server(binary) as url:
            yield url


@contextlib.contextmanager
def _private_server(binary: str | os.PathLike[str] | None) -> Iterator[str]:
    name = os.fspath(binary or os.environ.get("SIDELOCK_BIN") or "sidelock")
    if not (program := shutil.which(name)):
        raise FileNotFoundError(f"cannot find the program {name!r}: put `sidelock` on the PATH, or set SIDELOCK_BIN or SIDELOCK_TEST_URL")
    command = [program, "dev", "--http", "127.0.0.1:0"]
    environment = {key: value for key, value in os.environ.items() if not key.startswith("SIDELOCK_")}
    with (
        tempfile.TemporaryFile("a+") as log,
        subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=log, text=True) as server,
    ):
        try:
            with _killed_after(_START_MAX, server):
                ready = server.stdout and re.search(r"http://\S+", server.stdout.readline())
            if not ready:
                log.seek(0)
                raise RuntimeError(f"`{program} dev` did not start:\n{log.read()}")
            yield ready[0]
        finally:
            server.send_signal(signal.SIGINT)  # SIGTERM would wait for holders
            with _killed_after(_STOP_MAX, server):
                server.wait()


@contextlib.contextmanager
def _killed_after(seconds: float, process: subprocess.Popen[str]) -> Iterator[None]:
    timer = threading.Timer(seconds, process.kill)
    timer.start()
    try:
        yield
    finally:
        timer.cancel()
