"""Compiles programs in an environment of scripts/packaging/LANGUAGE.

Each function takes the sources by name, the environment, and a name for its own folder there. It returns the commands by name.
"""

import json
import os
import re
import subprocess
from pathlib import Path

CACHE = Path(os.environ.get("SIDELOCK_CACHE") or Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "sidelock"))


def write(sources, folder, pattern):
    paths = {name: folder / pattern.format(name) for name in sources}
    for name, path in paths.items():
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(sources[name])
    return paths


def call(folder, *command, **variables):
    subprocess.run(command, cwd=folder, env=os.environ | variables, check=True, timeout=600)


def python(sources, environment, folder):
    (libraries,) = CACHE.glob("venv-client-tests/lib/*/site-packages")  # the driver of 60998d2 imports OpenTelemetry
    command = f"env PYTHONPATH={libraries} {environment}/bin/python -B"
    return {name: f"{command} {path}" for name, path in write(sources, environment / folder, "{}.py").items()}


def go(sources, environment, folder):
    programs = [name for name in sources if "/" not in name]
    write({f"{name}/main.go" if name in programs else name: text for name, text in sources.items()}, environment / folder, "{}")
    variables = {"GOMODCACHE": CACHE / "go", "GOFLAGS": "-modcacherw", "GODEBUG": "goindex=0"}  # as in scripts/packaging/go
    call(environment / folder, "go", "build", "-o", "bin/", "./...", **variables)
    return {name: f"{environment}/{folder}/bin/{name}" for name in programs}


def java(sources, environment, folder):
    classes = {name: re.search(r"(?m)^(?:\w+ )*class (\w+)", text)[1] for name, text in sources.items()}
    paths = write({classes[name]: text for name, text in sources.items()}, environment / folder, "{}.java")
    call(environment, "javac", "-J-XX:TieredStopAtLevel=1", "-cp", "client.jar", "-d", folder, *paths.values())
    classes["conformance"] = "dev.sidelock.Conformance"
    return {name: f"java -XX:TieredStopAtLevel=1 -cp {environment}/client.jar:{environment}/{folder} {main}" for name, main in classes.items()}


def typescript(sources, environment, folder):
    # Programs of 30decd0 import the client from a file beside them. The list has the types that it exported.
    beside = 'export * from "sidelock";\nexport type { Options, Want } from "sidelock";\n'
    write(sources | {"sidelock": beside}, environment / folder, "{}.ts")
    options = {
        "target": "es2022", "lib": ["es2022", "esnext.disposable"], "module": "nodenext", "strict": True,
        "skipLibCheck": True, "types": ["node"], "typeRoots": [f"{CACHE}/clients/node_modules/@types"],
    }
    (environment / folder / "tsconfig.json").write_text(json.dumps({"compilerOptions": options}))
    call(environment / folder, CACHE / "clients/node_modules/.bin/tsc")
    return {name: f"node {environment}/{folder}/{name}.js" for name in sources}


def rust(sources, environment, folder):
    write({name: f"#![allow(deprecated)]\n{text}" for name, text in sources.items()}, environment / "src/bin", folder + "_{}.rs")
    # With the flags of scripts/packaging/rust, so that the dependencies are not compiled again.
    call(environment, "cargo", "build", "--quiet", CARGO_TARGET_DIR=CACHE / "clients/target", RUSTFLAGS="--deny warnings")
    return {name: f"{CACHE}/clients/target/debug/{folder}_{name}" for name in sources}


COMPILERS = {compiler.__name__: compiler for compiler in (python, go, java, typescript, rust)}
