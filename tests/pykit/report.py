"""Counts named checks, and prints the lines that scripts/stages reads."""

import contextlib
import sys
import threading
import time
import traceback

from .waiting import Failed


class Report:
    """Threads may share a report.

    quiet      checks that pass print nothing
    unique     a second check of one name fails
    fail_fast  the first `check` block that fails prints its traceback and the totals, and exits
    """

    def __init__(self, *, quiet=False, unique=False, fail_fast=False):
        self.began, self.passed, self.failed, self.ignored = time.monotonic(), 0, 0, 0
        self._quiet, self._unique, self._fail_fast = quiet, unique, fail_fast
        self._names, self._prefix, self._guard = set(), "", threading.Lock()

    def say(self, text):
        print(f"{time.monotonic() - self.began:6.1f} s  {text}\n", end="", flush=True)

    def part(self, name):
        """The names of later checks begin with this one."""
        self._prefix = f"{name}: "
        print(f"-- {name}", flush=True)

    def ok(self, name, holds, detail=""):
        """Records a check. Returns whether it passed."""
        name = f"{self._prefix}{name}"
        with self._guard:
            if self._unique and name in self._names:
                holds, detail = False, "a second check of this name"
            self._names.add(name)
            self.passed += bool(holds)
            self.failed += not holds
        if not holds:
            self.say(f"FAILED  {name}" + (f"\n          {detail}" if detail else ""))
        elif not self._quiet:
            self.say(f"ok      {name}")
        return bool(holds)

    @contextlib.contextmanager
    def check(self, name):
        """The block is a check, which fails if it raises."""
        try:
            yield
        except Exception as error:
            self.ok(name, False, str(error) if isinstance(error, Failed) and not self._fail_fast else traceback.format_exc())
            if self._fail_fast:
                sys.exit(self.finish())
        else:
            self.ok(name, True)

    def ignore(self, name, why, count=1):
        """Records checks that could not run."""
        with self._guard:
            self.ignored += count
        print(f"skipped: {self._prefix}{name}: {why}\n", end="", flush=True)

    def finish(self, note=None):
        """Prints the totals, with `note` in place of the ignored checks. Returns the exit code, which is 1 if nothing has passed."""
        print(f"{self.passed} passed, {self.failed} failed, {note or f'{self.ignored} ignored'}", flush=True)
        return 1 if self.failed or not self.passed else 0
