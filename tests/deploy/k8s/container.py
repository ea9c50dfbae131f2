"""Starts the process of a container, in the network of its pod and in its own mount and host name namespaces.

    container.py SPEC     SPEC: a JSON file with hostname, root, mounts, writable, user, group, groups, variables, command

The process sees only the given directories, runs as the given user, and can never gain privileges. The root directory is
read-only unless `writable` is set.
"""

import ctypes
import json
import os
import socket
import subprocess
import sys

NO_NEW_PRIVILEGES = 38
# Directories of this machine that replace the container's image. `mounts` adds sidelock and kubectl.
IMAGE = ["/usr", "/bin", "/lib", "/lib64", "/etc/alternatives"]


def mount(*words):
    subprocess.run(["mount", *words], check=True)


def bind(source, target, read_only):
    if os.path.isdir(source):
        os.makedirs(target, exist_ok=True)
    else:
        os.makedirs(os.path.dirname(target), exist_ok=True)
        open(target, "a").close()
    mount("--bind", source, target)
    if read_only:
        mount("-o", "remount,bind,ro", target)


def main():
    with open(sys.argv[1]) as file:
        spec = json.load(file)
    socket.sethostname(spec["hostname"])
    root = spec["root"]
    os.makedirs(root)
    mount("--make-rprivate", "/")
    mount("--bind", root, root)
    for path in IMAGE:
        if os.path.exists(path):
            bind(path, root + path, True)
    for it in spec["mounts"]:
        bind(it["source"], root + it["target"], it["readOnly"])
    for folder in ("dev", "proc"):
        os.makedirs(f"{root}/{folder}")
        mount("--rbind", f"/{folder}", f"{root}/{folder}")
    if not spec["writable"]:
        mount("-o", "remount,bind,ro", root)
    os.chroot(root)
    os.chdir("/")
    os.setgroups(spec["groups"])
    os.setresgid(spec["group"], spec["group"], spec["group"])
    os.setresuid(spec["user"], spec["user"], spec["user"])
    if ctypes.CDLL(None, use_errno=True).prctl(NO_NEW_PRIVILEGES, 1, 0, 0, 0) != 0:
        raise OSError(ctypes.get_errno(), "PR_SET_NO_NEW_PRIVS")
    os.execve(spec["command"][0], spec["command"], spec["variables"])


if __name__ == "__main__":
    main()
