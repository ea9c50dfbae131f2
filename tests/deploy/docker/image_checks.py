"""Checks the image: its size and contents, and whether builds are reproducible."""

import datetime
import glob
import json
import os
import re
import stat
import subprocess
import tarfile

from engine import Failed, Ignored
from image import EPOCH, build, health

SIZE_MAX = 45_000_000  # bytes, unpacked, as shown by `docker images`
NOBODY = "65532:65532"
FILES = re.compile(
    r"sidelock"
    r"|lib(64)?/([a-z0-9_-]+/)?(ld-linux-[a-z0-9-]+|lib(c|m|gcc_s|stdc\+\+))\.so\.\d+"
    r"|etc/(passwd|group|nsswitch\.conf|os-release)"
    r"|usr/share/doc/[a-z0-9+.-]+/(copyright|LICENSE)|var/lib/dpkg/status\.d/[a-z0-9+.-]+"
    r"|usr/share/doc/sidelock/THIRD-PARTY-NOTICES|usr/share/common-licenses/[A-Za-z0-9.-]+"
    # Files that the engine adds to every container.
    r"|\.dockerenv|dev/console|etc/(hostname|hosts|resolv\.conf|mtab)"
)
FOLDERS = {"data": "drwx------", "state": "drwx------", "certs": "drwxr-xr-x", "tmp": "drwxrwxrwt"}
SHUT = ["--read-only", "--cap-drop", "ALL", "--security-opt", "no-new-privileges"]


def is_small(world):
    """The image has at most 45 MB."""
    size = world.docker.inspect(world.image)["Size"]
    world.say(f"the image has {size / 1e6:.1f} MB, of at most {SIZE_MAX / 1e6:.0f}")
    if not world.binary.endswith("-release") and size > SIZE_MAX:
        raise Ignored("this is not a release build, which would be smaller")
    assert size <= SIZE_MAX, f"{size} bytes"


def has_a_user_and_an_entrypoint(world):
    """The image has a non-root user, the binary as its entrypoint, a health check, and labels."""
    config = world.docker.inspect(world.image)["Config"]
    assert config["User"] == NOBODY, config["User"]
    assert config["Entrypoint"] == ["/sidelock"], config["Entrypoint"]
    assert config["Healthcheck"]["Test"] == ["CMD", "/sidelock", "healthcheck"], config["Healthcheck"]
    labels = config["Labels"]
    assert labels["org.opencontainers.image.version"] == "test", labels
    assert labels["org.opencontainers.image.licenses"] == "Apache-2.0", labels


def contains_nothing_else(world):
    """The image contains only the binary, its libraries, some text files, and four directories that belong to the user."""
    container = world.docker("create", world.image)
    archive = f"{world.directory}/image.tar"
    try:
        world.docker("export", "--output", archive, container)
    finally:
        world.docker("rm", container)
    with tarfile.open(archive) as tar:
        members = {member.name.strip("/"): member for member in tar.getmembers()}
        assert b"Lua.org" in tar.extractfile(members["usr/share/doc/sidelock/THIRD-PARTY-NOTICES"]).read()
    files = {name for name, member in members.items() if not member.isdir()}
    odd = sorted(name for name in files if not FILES.fullmatch(name))
    assert not odd, f"not expected in the image: {odd}"
    assert {"sidelock", "etc/passwd", "usr/share/common-licenses/LGPL-2.1"} <= files, files
    for name, mode in FOLDERS.items():
        found = members[name]
        mode_text = stat.filemode(stat.S_IFDIR | found.mode)
        assert (mode_text, found.uid, found.gid) == (mode, 65532, 65532), f"{name}: {mode_text} {found.uid}:{found.gid}"
    open_to_all = [name for name, it in members.items() if it.mode & 0o022 and not it.issym() and name != "tmp"]
    assert not open_to_all, f"writable by others: {open_to_all}"
    world.say(f"{len(files)} files; libraries: {', '.join(sorted(os.path.basename(it) for it in files if '.so.' in it))}")


def is_reproducible(world):
    """Two builds without a cache give the same layers and the same configuration."""
    build(world.docker, world.context, world.base, "--tag", "sidelock-test:again")
    one, two = (world.docker.inspect(name) for name in (world.image, "sidelock-test:again"))
    assert one["RootFS"]["Layers"] == two["RootFS"]["Layers"], (one["RootFS"], two["RootFS"])
    assert one["Config"] == two["Config"], (one["Config"], two["Config"])
    dated = datetime.datetime.fromtimestamp(EPOCH, datetime.timezone.utc).isoformat()[:19]
    if one["Created"].startswith(dated):
        assert one["Id"] == two["Id"], (one["Id"], two["Id"])
        world.say("two builds gave the same digest")
    else:
        world.say("two builds gave the same layers; this BuildKit writes the time of the build into the image")


def has_separate_symbols(world):
    """The separate debug symbols belong to the binary in the image."""
    folder = f"{world.directory}/symbols"
    build(world.docker, world.context, world.base, "--target", "symbols", "--output", folder)
    debug, binary = f"{folder}/sidelock.debug", f"{world.directory}/sidelock"
    container = world.docker("create", world.image)
    try:
        world.docker("cp", f"{container}:/sidelock", binary)
    finally:
        world.docker("rm", container)
    assert not symbols(binary), "the image's binary contains symbols"
    assert any(line.endswith(" T main") for line in symbols(debug)), "no `main` among the symbols"
    link = f"{world.directory}/link"
    subprocess.run(["objcopy", "--dump-section", f".gnu_debuglink={link}", binary, "/dev/null"], check=True, timeout=180)
    with open(link, "rb") as file:
        assert file.read().startswith(b"sidelock.debug\0")


def symbols(file):
    return subprocess.run(["nm", "--defined-only", file], capture_output=True, text=True, timeout=180).stdout.splitlines()


def runs_without_privileges(world):
    """The image runs without a writable root, network, capabilities and new privileges."""
    bare = ["run", "--rm", *SHUT, "--network", "none", world.image]
    said = world.docker(*bare, "version")
    ours = subprocess.run([world.binary, "version"], capture_output=True, text=True, timeout=180, check=True).stdout.strip()
    assert said == ours, (said, ours)
    elsewhere = ["core", "--node-id", "1", "--data-dir", "/elsewhere", "--peers", "1=127.0.0.1:5626"]
    refused = world.docker.tried(*bare, *elsewhere)
    assert refused.returncode != 0 and "Read-only file system" in refused.stderr, refused
    usage = world.docker.tried(*bare)
    assert usage.returncode == 0 and "Usage: sidelock" in usage.stdout, usage


def listing(world, image):
    """The mode and the owner of each file."""
    container, archive = world.docker("create", image), f"{world.directory}/listed.tar"
    try:
        world.docker("export", "--output", archive, container)
    finally:
        world.docker("rm", container)
    with tarfile.open(archive) as tar:
        return {it.name: (it.mode, it.uid, it.gid) for it in tar.getmembers()}


def is_released_as_an_archive(world):
    """`scripts/packaging/image` writes an archive. The image in it runs after `docker load`, and is like that of the Dockerfile."""
    command = [f"{os.path.dirname(__file__)}/../../../scripts/packaging/image", world.directory, world.binary]
    subprocess.run(command, check=True, timeout=400)
    [archive] = glob.glob(f"{world.directory}/sidelock-*-image-*.tar.gz")
    name = world.docker("load", "--input", archive).removeprefix("Loaded image: ")
    assert world.docker("run", "--rm", name, "version").startswith("sidelock "), name
    released, built = (listing(world, image) for image in (name, world.image))
    assert released == built, released.items() ^ built.items()
    with open(archive.replace(".tar.gz", ".cdx.json")) as file:
        listed = {it["name"] for it in json.load(file)["components"]}
    packages = {os.path.basename(it) for it in released if "/status.d/" in it}
    assert packages | {"libc6", "lua"} <= listed, (packages, listed)
    released, built = (world.docker.inspect(image)["Config"] for image in (name, world.image))
    for config in (released, built):
        config.pop("ArgsEscaped", None)  # only Windows reads it
        for label in ("version", "revision"):
            del config["Labels"][f"org.opencontainers.image.{label}"]
    assert released == built, (released, built)


def checks_its_health(world):
    """The image's health check succeeds while the process serves requests, and fails if it does not."""
    container = world.docker("run", "--detach", *SHUT, "--tmpfs", "/tmp", "--health-interval", "1s", world.image, "dev")
    try:
        world.wait_for("a healthy `dev`", lambda: health(world.docker, container) == "healthy")
        nobody = world.docker.tried("exec", container, "/sidelock", "healthcheck", "http://127.0.0.1:1")
        assert nobody.returncode == 1 and "refused" in nobody.stderr, nobody
    except Failed:
        world.say(json.dumps(world.docker.inspect(container)["State"].get("Health"))[-800:])
        raise
    finally:
        world.docker("rm", "--force", "--volumes", container)

