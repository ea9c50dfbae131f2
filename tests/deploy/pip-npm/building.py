"""Checks of the scripts that build the packages. Small C programs stand in for the server, whose compression takes seconds."""

import platform
import tomllib
from pathlib import Path

from pykit import ROOT, run

VERSION = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
CPU = platform.machine()
PACK, TAG = ROOT / "scripts/packaging/pip-npm", ROOT / "scripts/packaging/platform-tag"


def compile_c(output: Path, source: str, *flags: str | Path) -> Path:
    run("cc", "-o", output, "-x", "c", "-", "-x", "none", *flags, stdin=source)
    return output


def program_of_version(output: Path, version: str) -> Path:
    return compile_c(output, f'int puts(const char *); int main(void) {{ puts("sidelock {version}"); }}')


def program_that_needs(work: Path, needs: dict[str, str]) -> Path:
    """Links only with these libraries, each of which has one symbol version, so that this machine's glibc does not matter."""
    declarations = calls = ""
    for number, (library, symbol_version) in enumerate(needs.items()):
        (work / "versions").write_text(f"{symbol_version} {{ global: f{number}; }};")
        compile_c(work / library, f"void f{number}(void) {{}}", "-shared", "-nostdlib",
                  f"-Wl,-soname={library},--version-script={work}/versions")
        declarations += f"void f{number}(void);"
        calls += f"f{number}();"
    return compile_c(work / "program", f"{declarations} void _start(void) {{ {calls} }}", "-nostdlib", *(work / it for it in needs))


def the_tag_follows_the_needed_libraries(work: Path) -> None:
    for library, symbol_version, expected in [
        ("libm.so.6", "GLIBC_2.9", "manylinux_2_34"),
        ("libm.so.6", "GLIBC_2.38", "manylinux_2_38"),
        ("libm.so.6", "GLIBC_ABI_DT_RELR", "manylinux_2_36"),
        ("libgcc_s.so.1", "GCC_4.2.0", "manylinux_2_34"),
        ("libstdc++.so.6", "GLIBCXX_3.4.30", "manylinux_2_35"),
        ("libstdc++.so.6", "GLIBCXX_3.4.99", "linux"),
        ("libm.so.6", "GLIBC_PRIVATE", "linux"),
        ("librocksdb.so.9", "", "linux"),
    ]:
        done = run(TAG, program_that_needs(work, {"libc.so.6": "GLIBC_2.34", library: symbol_version}))
        assert done.stdout == f"{expected}_{CPU}\n", (library, symbol_version, done)
        assert ((symbol_version or library) in done.stderr) == (expected == "linux"), done


def the_same_binary_gives_the_same_bytes(work: Path) -> None:
    run(PACK, work / "one", program_of_version(work / "first", VERSION))
    run("install", "--mode=700", work / "first", work / "second")
    run("sh", "-c", 'umask 077; TZ=EAST-9 "$@"', "sh", PACK, work / "two", work / "second")
    assert sorted(it.suffix for it in (work / "one").iterdir()) == [".tgz", ".whl"]
    run("diff", "-r", work / "one", work / "two")


def a_wrong_binary_is_refused(work: Path) -> None:
    for binary, cause in [
        (work / "absent", "is missing"),
        (ROOT / "LICENSE", "is not a program"),
        (program_that_needs(work, {"libc.so": ""}), "linked with glibc"),
        (program_of_version(work / "other", f"{VERSION}1"), f"not sidelock {VERSION}:"),
    ]:
        done = run(PACK, work / "dist", binary, code=1)
        assert cause in done.stderr and not (work / "dist").exists(), done


CHECKS = [the_tag_follows_the_needed_libraries, the_same_binary_gives_the_same_bytes, a_wrong_binary_is_refused]
