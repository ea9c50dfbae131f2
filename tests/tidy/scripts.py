"""Tests that the scripts of CI report skipped and failed checks as such, that `make build` takes its own binary,
that it works on other machines and after failures, and that the paths of scripts are right.

    python3 tests/tidy/scripts.py
"""

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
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
        done = subprocess.run(command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=300)
        self.assertEqual(done.returncode, code, done.stdout)
        for text in texts:
            self.assertIn(text, done.stdout)
        return done.stdout


class Stages(InFolder):
    def stage(self, command):
        script = '. "$0"; begin_stages "$1"; stage name sh -c "$2" & wait; end_stages end'
        return ["bash", "-c", script, ROOT / "scripts/stages", self.folder, command]

    def test_a_success_without_numbers_counts_once(self):
        self.expect(self.stage("true"), 0, "  ok  ", "end\n1 passed, 0 failed, 0 skipped")

    def test_a_skipped_stage_shows_its_reason_and_does_not_pass(self):
        for code in (0, 77):
            stage = self.stage(f"echo skipped: no Go; exit {code}")
            self.expect(stage, 1, "  skipped  ", "skipped: no Go", "end\n0 passed, 0 failed, 1 skipped")

    def test_a_skipped_part_is_counted(self):
        stage = self.stage("echo skipped: no Go; echo 3 passed, 0 failed, 0 ignored")
        self.expect(stage, 1, "partly skipped", "end\n3 passed, 0 failed, 1 skipped")

    def test_no_failure_is_hidden(self):
        for command in ("exit 77", "echo skipped: no Go; exit 1", "echo 0 passed, 0 failed, 1 ignored",
                        "echo 0 passed, 1 failed, 0 ignored"):
            self.expect(self.stage(command), 1, "FAILED", "end\n0 passed, 1 failed")

    def test_the_summary_names_the_first_failure_of_a_long_log(self):
        for failure in ("1.0 s  FAILED  a check", "a thread panicked at a line"):
            stage = self.stage(f"echo '{failure}'; seq 100; exit 1")
            self.expect(stage, 1, f"--- name\n{failure}\n1\n2\n3\n4\n5\nend\n")
        self.expect(self.stage("seq 100; exit 1"), 1, "--- name\n95\n", "100\nend\n")

    def test_the_summary_shows_each_retry(self):
        stage = self.stage("echo retried: one: late; seq 100; echo 'test two ... retried: two: lost'")
        self.expect(stage, 0, "name: retried: one: late\nname: retried: two: lost\nend\n1 passed")

    def listed(self, stages, before=":"):
        script = f'. "$0"; begin_stages "$1"; cd "$1"; {before}; run_list "$2"; end_stages end'
        return ["bash", "-uc", script, ROOT / "scripts/stages", self.folder, stages]

    def test_a_stage_that_hangs_fails(self):
        self.expect(self.listed("main name echo skipped: no Go; sleep 600", "stage_seconds_max=3"), 1,
                    "FAILED (longer than 3 s)", "end\n0 passed, 1 failed")

    def test_every_stage_runs_however_late_and_after_a_failure(self):
        stages = "main one false | true\nmain two true\n\n# a comment\nidle three true"
        self.expect(self.listed(stages, "SECONDS=90000"), 1, "end\n2 passed, 1 failed, 0 skipped")

    def test_lanes_run_side_by_side_and_paragraphs_in_order(self):
        stages = "main one read <pipe\nidle two echo >pipe; sleep 0.2; touch file\n\nmain three test -e file"
        self.expect(self.listed(stages, "mkfifo pipe"), 0, "end\n3 passed")

    def test_no_old_binary_is_tested_after_a_failed_build(self):
        self.expect(self.listed("main build false\n\nmain two true"), 1, "end\n0 passed, 1 failed")

    def test_a_killed_lane_fails_the_run(self):
        stages = "side one kill -9 $(cut -d ' ' -f 4 /proc/$PPID/stat)\nmain two true"
        for overlap in ("yes", "no"):
            self.expect(self.listed(stages, f"SIDELOCK_CI_OVERLAP={overlap}"), 1, "lane-side", "end\n1 passed, 1 failed")


class Lists(InFolder):
    """The real lists of CI. Their stages only print their names."""

    def stages(self, *arguments, code=0):
        self.write(".ci/run", (ROOT / ".ci/run").read_text())
        self.write("scripts/env", f"SIDELOCK_CACHE={self.folder}")
        self.write("scripts/stages", f'. "{ROOT}/scripts/stages"; limit_build_cache() {{ :; }}; stage() {{ echo "runs $1"; }}')
        return re.findall("runs (.*)", self.expect([self.folder / ".ci/run", *arguments], code))

    def test_the_main_stages_always_run_and_the_full_run_adds_to_them(self):
        always, full = self.stages(), self.stages("full")
        main = {"build", "test", "slow", "lint", "clippy", "properties", "sim", "quorum", "compat", "compat-api", "upgrade", "contract",
                "clients", "chart", "alerts", "redis"}
        before_release = {"mutants", "upgrade-both", "clients-all", "redis-libs", "redis-timed", "guide", "proxies", "gray", "k8s"}
        self.assertLess(main, set(always))
        self.assertLess({*always, *before_release}, set(full))
        self.assertCountEqual(full, set(full))

    def test_single_stages_get_what_they_need(self):
        self.assertEqual(self.stages("sim"), ["setup", "sim"])
        self.assertEqual(self.stages("gray", "redis"), ["setup", "build", "redis", "gray"])
        self.assertEqual(self.stages("sim", "unknown", code=64), [])


class Mutants(InFolder):
    def test_a_mutant_is_found_only_if_its_seed_passes_without_it(self):
        self.write("cargo", f"""#!/bin/sh\necho '"executable":"{self.folder}/out/sim-0"'\n""")
        for failing_seed, code, text in [(8, 0, "found by seed 7"), (7, 1, "FAILS WITHOUT THE MUTANT TOO")]:
            self.write("out/sim-0", f"""#!/bin/sh
                [ -n "$SIDELOCK_MUTANT" ] || [ $SIDELOCK_SEED = {failing_seed} ] || exec echo 'test result: ok. 1 passed'
                echo 'seed 7 failed'; echo 'test result: FAILED'; exit 101\n""")
            self.expect([ROOT / "scripts/simulation/mutants", "NotSentAgain"], code, text)


class Paths(unittest.TestCase):
    # Neither the variable $scripts nor the folder NAME.data/scripts of a wheel.
    MENTION = re.compile(r"(?<![\w$-])(?<!\.data/)scripts/[a-z0-9_./-]*")

    def missing(self, text):
        """Of a path that ends in a variable or a placeholder, only the folder is checked."""
        paths = {it.rstrip(".") for it in self.MENTION.findall(text)}
        return sorted(it for it in paths if not (ROOT / it).exists())

    def test_each_mentioned_script_exists(self):
        # The changelog describes earlier releases.
        search = ["git", "grep", "--no-index", "--exclude-standard", "-Il", "scripts/", "--", ":!CHANGELOG.md"]
        files = subprocess.check_output(search, cwd=ROOT, text=True, timeout=300).splitlines()
        self.assertIn(".ci/run", files)
        self.assertEqual([f"{file}: {path}" for file in files for path in self.missing((ROOT / file).read_text())], [])

    def test_a_wrong_path_is_noticed(self):
        wrong = "scripts/" + "none"
        for text in (f"See {wrong}.", f"\t@{wrong} all", f'"../../{wrong}"'):
            self.assertEqual(self.missing(text), [wrong])

    def test_each_script_finds_the_root_of_the_checkout(self):
        for script in filter(Path.is_file, (ROOT / "scripts").rglob("*")):
            for way_up in re.findall(r'\$\(dirname "\$0"\)/(\.[./]+)', script.read_text(errors="replace")):
                self.assertEqual((script.parent / way_up).resolve(), ROOT, script)

    def test_the_scripts_that_released_manuals_give_to_users_keep_their_paths(self):
        for name in ("bench", "build", "packages-go", "packages-java"):
            self.assertTrue(os.access(ROOT / "scripts" / name, os.X_OK), name)


class Programs(InFolder):
    def test_a_test_program_that_hangs_or_crashes_is_named(self):
        self.write("cargo", f"#!/bin/sh\necho '  Executable main.rs ({self.folder}/program)'\n")
        for seconds, command, text in [(1, "exec sleep 600", "did not end in time"), (60, "exit 255", "exited with 255")]:
            self.write("program", f"#!/bin/sh\n{command}\n")
            self.expect(["env", f"SIDELOCK_TEST_SECONDS={seconds}", ROOT / "scripts/test"], 1, f"program {text}", "0 passed, 1 failed")


class Builds(InFolder):
    """The real scripts and cargo, with a tiny program."""

    def checkout(self, name):
        for script in ("build", "test", "env", "checkout-rustc", "optimised.toml"):
            self.write(f"{name}/scripts/{script}", (ROOT / "scripts" / script).read_text())
        for script in ("setup", "rocksdb"):
            self.write(f"{name}/scripts/{script}", "#!/bin/sh\n")
        self.write(f"{name}/Cargo.toml", '[package]\nname = "sidelock"\nedition = "2024"\n[features]\nmutants = []\n')
        self.write(f"{name}/src/lib.rs", f'pub const NAME: &str = if cfg!(feature = "mutants") {{ "mutant" }} else {{ "{name}" }};')
        self.write(f"{name}/src/main.rs", 'fn main() { println!("built from {}", sidelock::NAME) }')
        self.shell(name, "cargo generate-lockfile --offline")

    def shell(self, name, command, *texts):
        self.expect(["env", "-C", self.folder / name, f"CARGO_BUILD_BUILD_DIR={self.folder}/cache", "SIDELOCK_TEST_BUILD=",
                     "bash", "-c", command], 0, *texts)

    def test_checkouts_that_share_a_cache_get_their_own_binaries(self):
        self.checkout("first")
        self.checkout("second")
        for name in ("first", "second", "first"):
            self.shell(name, "scripts/build && bin/sidelock", f"built from {name}")

    def test_a_build_that_ends_just_before_the_copy_does_not_replace_the_binary(self):
        self.checkout("first")
        self.write("cp", '#!/bin/sh\ncargo run --features mutants && exec /bin/cp "$@"\n')
        self.shell("first", "scripts/build && bin/sidelock", "built from mutant", "built from first")

    def test_the_simulation_runs_with_both_layouts_of_the_build_directory(self):
        self.checkout("first")
        script = (ROOT / "scripts/simulation/sim").read_text()
        self.write("first/scripts/simulation/sim", script)
        tests = re.search(r"tests=\((.*)\)", script)[1].split()
        self.write("first/tests/sim.rs", "".join(f"#[test] fn {name}() {{}}" for name in tests))
        for is_new in ("false", "true"):
            self.shell("first", f"RUSTC_BOOTSTRAP=1 CARGO_UNSTABLE_BUILD_DIR_NEW_LAYOUT={is_new} scripts/simulation/sim 1", "1 seeds in")

    def test_tests_run_however_the_output_of_cargo_is_configured(self):
        self.checkout("first")
        self.write("first/tests/one.rs", "#[test] fn passes() {}")
        for setting in ("COLOR=always", "QUIET=true", "VERBOSE=true"):
            self.shell("first", f"CARGO_TERM_{setting} scripts/test", "1 passed, 0 failed")
        self.write("first/.cargo/config.toml", '[term]\ncolor = "always"\nquiet = true\n')
        self.shell("first", "scripts/test", "1 passed, 0 failed")


class RocksDB(InFolder):
    """The real scripts. Cargo and the compilers are stand-ins, which fail at the step that $FAIL names."""

    def setUp(self):
        super().setUp()
        shutil.copytree(ROOT / "scripts", self.folder / "scripts")
        for name in ("scripts/setup", "c++", "clang++", "ld", "Cargo.lock", "target/optimised/debug/sidelock"):
            self.write(name, "#!/bin/sh\n")
        self.write("librocksdb-sys-1/rocksdb_lib_sources.txt", "db/c.cc\n")
        self.write("ar", '#!/bin/sh\n[ "$FAIL" != archive ] && touch "$2"\n')
        self.write("cargo", f"""#!/bin/sh
            case $1 in
                "$FAIL") echo "$1 failed"; exit 101 ;;
                metadata) echo '"manifest_path":"{self.folder}/librocksdb-sys-1/Cargo.toml"' ;;
                build) echo "RocksDB from ${{ROCKSDB_LIB_DIR:-cargo}}" ;;
            esac\n""")

    def script(self, name, fail=""):
        return ["env", "-u", "ROCKSDB_LIB_DIR", f"SIDELOCK_CACHE={self.folder}/cache", f"FAIL={fail}", self.folder / "scripts" / name]

    def expect_fast_build(self):
        self.assertNotIn("from cargo", self.expect(self.script("build"), 0, "compiling RocksDB", f"from {self.folder}/cache"))

    def test_failed_downloads_do_not_slow_the_next_build(self):
        for _ in range(3):
            self.expect(self.script("rocksdb", fail="fetch"), 101, "fetch failed")
        self.expect_fast_build()

    def test_a_failed_compilation_is_tried_again(self):
        self.expect(self.script("build", fail="archive"), 0, "this failed", "from cargo")
        self.expect_fast_build()

    def test_after_three_failures_a_build_only_prints_how_to_try_again(self):
        for _ in range(3):
            self.expect(self.script("build", fail="archive"), 0, "this failed", "from cargo")
        shown = self.expect(self.script("build"), 0, "from cargo")
        Path(re.search("To try again: rm (.*)", shown)[1]).unlink()
        self.expect_fast_build()


class Setup(InFolder):
    """The real script, with the test's own /usr and PATH."""

    def setUp(self):
        super().setUp()
        self.write("scripts/setup", re.sub(r'(?<=[ "])/usr/', f"{self.folder}/usr/", (ROOT / "scripts/setup").read_text()))
        self.write("Cargo.toml", 'rust-version = "1.97"\n')
        for name, command in {"cargo": "", "c++": "", "apt-get": "", "id": "echo 0", "rustc": "echo rustc 1.97.0"}.items():
            self.write(f"bin/{name}", f"#!/bin/sh\n{command}\n")
        for tool in ("bash", "cp", "dirname", "env", "mkdir", "mktemp", "mv", "rm", "sed", "uname"):
            (self.folder / "bin" / tool).symlink_to(shutil.which(tool))

    def script(self, part):
        return ["env", "-i", f"PATH={self.folder}/bin", f"SIDELOCK_CACHE={self.folder}/cache", self.folder / "scripts/setup", part]

    def test_libclang_counts_only_with_its_headers(self):
        for added, installs in [("usr/lib/libclang-cpp.so.18", True), ("usr/lib/x86_64-linux-gnu/libclang-18.so.1", True),
                                ("usr/lib/clang/18/include/stdbool.h", False), ("usr/lib/llvm-19/lib/libclang-19.so.1", True),
                                ("bin/clang", False)]:
            self.write(added, "")
            self.assertEqual(self.expect(self.script("build"), 0), "installing: libclang-dev clang\n" if installs else "", added)

    def test_an_old_rust_gets_one_line(self):
        for version in ("1.63.0", "1.96.1"):
            self.write("bin/rustc", f"#!/bin/sh\necho rustc {version}\n")
            self.assertEqual(self.expect(self.script("build"), 1, "too old", "needs 1.97 or newer", "rustup").count("\n"), 1)
        for version in ("1.97.0", "1.100.0-nightly"):
            self.write("bin/rustc", f"#!/bin/sh\necho rustc {version}\n")
            self.expect(self.script("build"), 0)

    def test_the_manual_names_the_rust_of_the_manifest(self):
        version = tomllib.loads((ROOT / "Cargo.toml").read_text())["package"]["rust-version"]
        self.assertIn(f"{version} or newer", (ROOT / "docs/operate/install.md").read_text())

    def test_promtool_is_unpacked_from_either_package(self):
        self.write("bin/dpkg-deb", '#!/bin/sh\ncp -rT "$2" "$3"\n')
        for package in ("prometheus", "promtool"):
            self.write(f"{package}/prometheus/usr/bin/prometheus", "")
            self.write(f"{package}/{package}/usr/bin/promtool", "")
            self.write("bin/apt-get", f'#!/bin/bash\ncp -r "{self.folder}/{package}/${{!#}}" "${{!#}}_1.deb"\n')
            self.expect(self.script("alerts"), 0)
            self.assertCountEqual(os.listdir(self.folder / "cache/prometheus/usr/bin"), ["prometheus", "promtool"])
            shutil.rmtree(self.folder / "cache")


class MacOS(InFolder):
    """The real scripts of `make run`, on a system that calls itself Darwin. Cargo is a stand-in."""

    def make_run(self, xcode_select):
        checkout = self.folder / "checkout"
        shutil.copytree(ROOT / "scripts", checkout / "scripts")
        for name in ("Makefile", "Cargo.toml"):
            shutil.copy(ROOT / name, checkout)
        self.write("bin/rustc", "#!/bin/sh\necho rustc 1.999.0\n")
        self.write("bin/uname", "#!/bin/sh\necho Darwin\n")
        self.write("bin/xcode-select", f"#!/bin/sh\n{xcode_select}\n")
        self.write("program", '#!/bin/sh\necho "started with $1"\n')
        self.write("bin/cargo", f"""#!/bin/sh
            [ "$1" = fetch ] || echo "RocksDB from: ${{ROCKSDB_LIB_DIR:-cargo}}"
            mkdir -p target/optimised/debug && cp {self.folder}/program target/optimised/debug/sidelock\n""")
        # macOS has these too. The scripts pass them only options of POSIX.
        for tool in ("bash", "cp", "dirname", "getconf", "make", "mkdir", "mv", "nice", "sed", "touch"):
            (self.folder / "bin" / tool).symlink_to(shutil.which(tool))
        return ["env", "-i", f"PATH={self.folder}/bin", f"HOME={self.folder}", "make", "-C", checkout, "run"]

    def test_make_run_needs_neither_apt_nor_gnu_tools(self):
        shown = subprocess.run(self.make_run("true"), stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=300,
                               check=False).stdout
        self.assertIn("RocksDB from: cargo", shown)
        self.assertIn("started with dev", shown)
        self.assertNotIn("not found", shown)

    def test_missing_tools_of_apple_are_named(self):
        self.expect(self.make_run("false"), 2, "xcode-select --install")


class Workspace(unittest.TestCase):
    def test_plain_cargo_leaves_out_only_the_benchmark_and_the_simulated_clusters(self):
        workspace = json.loads(subprocess.check_output(["cargo", "metadata", "--no-deps", "--format-version=1"], cwd=ROOT, timeout=300))
        left_out = {it["name"] for it in workspace["packages"] if it["id"] not in workspace["workspace_default_members"]}
        self.assertEqual(left_out, {"sidelock-loadtest", "sidelock-quorum"})


class Filters(InFolder):
    def test_a_filter_that_matches_no_test_fails(self):
        for passed, code, text in [(1, 0, "1 passed"), (0, 1, "no test ran")]:
            self.write("cargo", f"#!/bin/sh\necho 'test result: ok. {passed} passed; 0 failed; 0 ignored; 9 filtered out'\n")
            self.expect([ROOT / "scripts/test", "--test", "cli", "name"], code, text)

    def test_an_unknown_mutant_fails(self):
        self.expect([ROOT / "scripts/simulation/mutants", "Unknown"], 1, "no mutant is called Unknown")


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
