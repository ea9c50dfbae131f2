"""Tests that the scripts of CI report skipped and failed checks as such.

    python3 tests/tidy/scripts.py
"""

import os
import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


class InFolder(unittest.TestCase):
    def setUp(self):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory(prefix="sidelock-scripts-")))

    def write(self, name, text):
        path = self.folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        path.chmod(0o755)

    def expect(self, command, code, *texts):
        environment = os.environ | {"PATH": f"{self.folder}:{os.environ['PATH']}"}
        done = subprocess.run(command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        self.assertEqual(done.returncode, code, done.stdout)
        for text in texts:
            self.assertIn(text, done.stdout)


class Stages(InFolder):
    def stage(self, command):
        script = '. "$0"; begin_stages "$1"; stage name 60 sh -c "$2" & wait; end_stages end'
        return ["bash", "-c", script, ROOT / "scripts/stages", self.folder, command]

    def test_a_success_without_numbers_counts_once(self):
        self.expect(self.stage("true"), 0, "  ok  ", "end\n1 passed, 0 failed, 0 skipped")

    def test_a_skipped_stage_shows_its_reason_and_does_not_pass(self):
        for code in (0, 77):
            stage = self.stage(f"echo skipped: no Go; exit {code}")
            self.expect(stage, 0, "  skipped  ", "skipped: no Go", "end\n0 passed, 0 failed, 1 skipped")

    def test_a_skipped_part_is_counted(self):
        stage = self.stage("echo skipped: no Go; echo 3 passed, 0 failed, 0 ignored")
        self.expect(stage, 0, "partly skipped", "end\n3 passed, 0 failed, 1 skipped")

    def test_no_failure_is_hidden(self):
        for command in ("exit 77", "echo skipped: no Go; exit 1", "echo 0 passed, 0 failed, 1 ignored",
                        "echo 0 passed, 1 failed, 0 ignored"):
            self.expect(self.stage(command), 1, "FAILED", "end\n0 passed, 1 failed")

    def test_the_end_of_the_run_skips_a_stage_but_its_own_limit_fails_it(self):
        script = '. "$0"; begin_stages "$1"; stage_until $2 name $3 sleep 600; end_stages end'
        for end, limit, code, text in [("0", "60", 0, "out of time"), ("2", "60", 0, "out of time"), ("600", "1", 1, "longer than 1 s")]:
            self.expect(["bash", "-c", script, ROOT / "scripts/stages", self.folder, end, limit], code, text, "end\n0 passed")


class Filters(InFolder):
    def test_a_filter_that_matches_no_test_fails(self):
        for passed, code, text in [(1, 0, "1 passed"), (0, 1, "no test ran")]:
            self.write("cargo", f"#!/bin/sh\necho 'test result: ok. {passed} passed; 0 failed; 0 ignored; 9 filtered out'\n")
            self.expect([ROOT / "scripts/test", "--test", "cli", "name"], code, text)

    def test_an_unknown_mutant_fails(self):
        self.expect([ROOT / "scripts/mutants", "Unknown"], 1, "no mutant is called Unknown")


class Linters(InFolder):
    """In a checkout without history."""

    def lint(self, *tools, exempt=""):
        shutil.copytree(ROOT / "scripts/linters", self.folder / "scripts/linters")
        for name in ("lint", "setup"):
            shutil.copy(ROOT / "scripts" / name, self.folder / "scripts")
        self.write("scripts/linters/exempt.txt", f"scripts/lint\nscripts/setup\n{exempt}")
        return [self.folder / "scripts/lint", *tools]

    def test_each_tool_finds_a_fault(self):
        self.write("tool", "#!/usr/bin/env python3\nimport os\ndef untyped(x):\n    return x\n")
        self.write("script", "#!/bin/sh\nls $1\n")
        self.write("code.ts", "const unused: number = 'text';\n")
        lint = self.lint("ruff", "mypy", "shellcheck", "eslint", "tsc")
        self.expect(lint, 1, "imported but unused", "no-untyped-def", "SC2086", "no-unused-vars", "TS2322", "0 passed, 5 failed")

    def test_exempt_files_may_move_and_tests_need_no_types(self):
        self.write("stays.py", "import os\n")
        self.write("new/moved.py", "import os\n")
        self.write("tests/check.py", "def untyped(x):\n    return x\n")
        self.expect(self.lint("ruff", "mypy", exempt="stays.py\nold/moved.py\n"), 0, "ruff: 1 files", "mypy: 0 files")


if __name__ == "__main__":
    result = unittest.main(exit=False).result
    failed = len(result.failures) + len(result.errors)
    print(f"{result.testsRun - failed} passed, {failed} failed, 0 ignored")
    sys.exit(1 if failed or not result.testsRun else 0)
