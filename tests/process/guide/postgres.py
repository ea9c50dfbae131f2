"""A real Postgres for one scenario, which listens only on a Unix socket."""

import contextlib
import glob
import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator

from copies import Copy, Wrong
from pykit import clean_environment


def _program(name: str) -> str:
    """Debian keeps the server's programs out of PATH."""
    return max(glob.glob(f"/usr/lib/postgresql/*/bin/{name}"), default=name)


class Postgres:
    """A running server. `env` has the variables with which libpq finds it."""

    def __init__(self, directory: str) -> None:
        self.env = {"PGHOST": directory, "PGPORT": "5432", "PGUSER": "guide", "PGDATABASE": "postgres"}
        self.psql = [_program("psql"), "--no-psqlrc", "--tuples-only", "--no-align"]
        self.client_env = clean_environment(**self.env)

    def sql(self, text: str) -> str:
        done = subprocess.run([*self.psql, "--command", text], env=self.client_env, capture_output=True, text=True, timeout=60)
        if done.returncode != 0:
            raise Wrong(f"{text}: {done.stderr}")
        return done.stdout.strip()


@contextlib.contextmanager
def running() -> Iterator[Postgres]:
    # Postgres refuses to run as root. Its user must be able to enter the folder, and the path of a socket must be short.
    with tempfile.TemporaryDirectory(prefix="sidelock-postgres-", dir="/tmp") as directory:
        as_user = []
        if os.geteuid() == 0:
            shutil.chown(directory, "nobody")
            as_user = ["setpriv", "--reuid=nobody", "--regid=65534", "--clear-groups"]
        postgres = Postgres(directory)
        env = clean_environment(**postgres.env, PGDATA=f"{directory}/data", LC_ALL="C")
        initdb = [_program("initdb"), "--no-sync", "--auth=trust", "--username=guide", "--encoding=UTF8"]
        Copy("initdb", [*as_user, *initdb], directory, env).finish()
        command = [_program("postgres"), "-k", directory, "-c", "listen_addresses=", "-c", "fsync=off"]
        # The log goes to stdout, where `line` reads it.
        server = Copy("postgres", [*as_user, "sh", "-c", 'exec "$@" 2>&1', "sh", *command], directory, env)
        try:
            server.line("ready to accept connections")
            yield postgres
        finally:
            server.kill(signal.SIGINT)
