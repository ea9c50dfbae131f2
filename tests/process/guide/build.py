"""Makes commands of the guide's programs, as a reader would build them: with the clients, all warnings being errors."""

import concurrent.futures
import glob
import os
import re
import shutil
import subprocess
import sys

from pages import ROOT

CLIENTS = f"{ROOT}/clients"
CACHE = os.environ.get("SIDELOCK_CACHE") or (os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")) + "/sidelock"
DOTNET = f"{CACHE}/dotnet/dotnet"  # from `scripts/setup guide`
# A program lives for a second: compile quickly, not well.
JAVA = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]
# The guide says to run TypeScript with tsx, which compiles some programs differently than tsc does.
USES_TSX = True


class Broken(Exception):
    """A program that does not compile."""


def _write(path, text):
    os.makedirs(os.path.dirname(path), exist_ok=True)
    with open(path, "w") as file:
        file.write(text)
    return path


def _call(command, directory):
    done = subprocess.run(command, cwd=directory, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=300)
    if done.returncode != 0:
        raise Broken(f"{command[0]}: exit code {done.returncode}\n{done.stdout}{done.stderr}")
    return done.stdout


def edited(path, edits, prefix):
    """A variant of a script, beside it. Each text that `edits` replaces must occur once."""
    with open(path) as file:
        text = file.read()
    for old, new in edits.items():
        if text.count(old) != 1:
            raise Broken(f"{path} has {old!r} {text.count(old)} times")
        text = text.replace(old, new)
    return _write(f"{os.path.dirname(path)}/{prefix}-{os.path.basename(path)}", text)


def shell(programs, out):
    commands = {}
    for program in programs:
        path = _write(f"{out}/{program.name}.sh", program.text)
        os.chmod(path, 0o755)
        _call(["bash", "-n", path], out)
        commands[program] = ["bash", path]
    return commands


def python(programs, out):
    # Beside the client, so that it is found without a variable.
    os.makedirs(out)
    shutil.copytree(f"{CLIENTS}/python/sidelock", f"{out}/sidelock")
    return {
        program: [sys.executable, "-B", "-W", "error", _write(f"{out}/{program.name}.py", program.text)]
        for program in programs
    }


def go(programs, out):
    shutil.copytree(f"{CLIENTS}/go", out)
    for program in programs:
        _write(f"{out}/guide/{program.name}/main.go", program.text)
    if untidy := _call(["gofmt", "-l", "guide"], out):
        raise Broken(f"gofmt would change {untidy}")
    _call(["go", "vet", "./guide/..."], out)
    _call(["go", "build", "-o", "bin/", "./guide/..."], out)
    return {program: [f"{out}/bin/{program.name}"] for program in programs}


def java(programs, out):
    sources = [_write(f"{out}/{program.name}.java", program.text) for program in programs]
    client = glob.glob(f"{CLIENTS}/java/client/src/main/java/dev/sidelock/*.java")
    _call(["javac", "-Xlint:all", "-Werror", "-d", f"{out}/classes", *client, *sources], out)
    name = re.compile(r"^class (\w+)", re.MULTILINE)
    return {program: [*JAVA, "-cp", f"{out}/classes", name.search(program.text)[1]] for program in programs}


def typescript(programs, out):
    shutil.copytree(f"{CLIENTS}/typescript", out)
    os.symlink(f"{modules()}", f"{out}/node_modules")
    for program in programs:
        _write(f"{out}/{program.name}.ts", program.text)
    _call(["node_modules/.bin/tsc"], out)
    if not USES_TSX:
        return {program: ["node", f"{out}/dist/{program.name}.js"] for program in programs}
    tsx = ["node", "--import", f"{modules('guide')}/tsx/dist/loader.mjs"]
    return {program: [*tsx, _write(f"{out}/{program.name}.mts", program.text)] for program in programs}


def ruby(programs, out):
    commands = {}
    for program in programs:
        path = _write(f"{out}/{program.name}.rb", program.text)
        if (said := _call(["sh", "-c", 'ruby -wc "$0" 2>&1', path], out)) != "Syntax OK\n":
            raise Broken(said)
        commands[program] = ["ruby", path]
    return commands


def csharp(programs, out):
    # Without package sources, telemetry and update checks, the SDK needs no network. It writes only below `out`.
    _write(f"{out}/nuget.config", "<configuration><packageSources><clear/></packageSources></configuration>")
    dotnet = [
        "env", f"HOME={out}", f"XDG_DATA_HOME={out}", f"TMPDIR={out}", "DOTNET_CLI_TELEMETRY_OPTOUT=1", "DOTNET_NOLOGO=1",
        "DOTNET_CLI_WORKLOAD_UPDATE_NOTIFY_DISABLE=1", "DOTNET_SKIP_WORKLOAD_INTEGRITY_CHECK=1",
        "DOTNET_GENERATE_ASPNET_CERTIFICATE=0", "DOTNET_SYSTEM_GLOBALIZATION_INVARIANT=1", "DOTNET_LTTNG=0", DOTNET,
    ]
    for program in programs:
        path = _write(f"{out}/{program.name}.cs", program.text)
        _call([*dotnet, "build", path, "--disable-build-servers", "-p:TreatWarningsAsErrors=true", "--output", f"{out}/bin"], out)
    return {program: [*dotnet, f"{out}/bin/{program.name}.dll"] for program in programs}


def python_libraries():
    """Where `scripts/setup guide` puts psycopg and Django."""
    (folder,) = glob.glob(f"{CACHE}/venv-guide/lib/*/site-packages")
    return folder


def modules(folder="clients"):
    """Where `scripts/setup clients` puts the compiler of TypeScript, and in `guide` tsx."""
    return f"{CACHE}/{folder}/node_modules"


BUILDERS = {
    "curl": shell, "run": shell, "python": python, "go": go, "java": java, "typescript": typescript, "csharp": csharp, "ruby": ruby,
}
NEEDS = {
    "go": ["go", "gofmt"], "java": ["java", "javac"], "typescript": ["node", f"{modules()}/.bin/tsc"], "run": ["sqlite3"],
    "csharp": [DOTNET], "ruby": ["ruby"],
}


def missing(language):
    """What is not installed that it needs; nothing mostly."""
    return [name for name in NEEDS.get(language, []) if not shutil.which(name)]


def build(programs, languages, out):
    """The command of each program; of each language that did not build, why."""
    commands, broken = {}, {}
    with concurrent.futures.ThreadPoolExecutor() as pool:
        work = {
            language: pool.submit(BUILDERS[language], [it for it in programs if it.language == language], f"{out}/{language}")
            for language in languages
        }
        for language, built in work.items():
            try:
                commands |= built.result()
            except (Broken, OSError, subprocess.SubprocessError) as why:
                broken[language] = why
    return commands, broken
