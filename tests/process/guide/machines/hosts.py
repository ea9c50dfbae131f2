"""The machines that the manual names. Each has its own network namespace, /etc, /run and /var/lib, so commands run as written."""

import os
import shutil
import subprocess
from pathlib import Path

from pykit import Failed, read_line, run

OWN = "cart.example"  # of the test itself, the operator and the sidecars
NAMES = [OWN, *(f"core-{it}.example" for it in (1, 2, 3, 4, 5, "3b"))]
ADDRESSES = {name: f"192.0.2.{number}" for number, name in enumerate(NAMES, 1)}
MOUNT = 'for it in etc run var/lib; do mount --no-mtab --bind "$0/$it" "/$it"; done'
SCP = """#!/bin/bash
# Copies between the folders of the machines.
for word; do words+=("$([[ $word != *.example:* ]] || echo "${0%/bin/scp}/")${word/.example:/.example}"); done
exec cp "${words[@]}"
"""


class Hosts:
    """`programs` is the folder with `sidelock` and `scp`."""

    def __init__(self, binary, directory):
        if os.getpid() != 1 or run("ip", "link", "show", "up").stdout:
            raise Failed("the machines need namespaces of their own: run scripts/process/guide")
        self.directory, self.programs, self._holders = Path(directory), Path(directory, "bin"), {}
        self.programs.mkdir()
        (self.programs / "scp").write_text(SCP)
        (self.programs / "scp").chmod(0o755)
        # A link would break if the checkout is below /var/lib.
        (self.programs / "sidelock").touch()
        run("mount", "--no-mtab", "--bind", binary, self.programs / "sidelock")
        run("ip", "link", "add", "name", "switch", "type", "bridge")
        self._set_address(OWN, "switch")
        for name in NAMES:
            self._create_files(name)
        for name in NAMES[1:]:
            self._boot(name)
        run("sh", "-ec", MOUNT, self.directory / OWN)

    def path(self, name, path):
        return self.directory / name / path.lstrip("/")

    def launcher(self, name):
        """The words before a command that runs on this machine."""
        return [] if name == OWN else ["nsenter", f"--target={self._holders[name].pid}", "--net", "--mount"]

    def _create_files(self, name):
        for folder in ("/etc/sidelock", "/run", "/var/lib"):
            self.path(name, folder).mkdir(parents=True)
        shutil.copy("/etc/ld.so.cache", self.path(name, "/etc"))
        self.path(name, "/etc/nsswitch.conf").write_text("hosts: files\n")
        known = ADDRESSES | {"localhost": "127.0.0.1"}
        self.path(name, "/etc/hosts").write_text("".join(f"{address} {host}\n" for host, address in known.items()))

    def _boot(self, name):
        command = ["unshare", "--net", "--mount", "sh", "-ec", f"{MOUNT}; echo up; exec sleep infinity", self.directory / name]
        holder = self._holders[name] = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
        if not read_line(f"the start of {name}", holder.stdout):
            raise Failed(f"{name} has not started")
        port = name.removesuffix(".example")
        run("ip", "link", "add", "name", port, "type", "veth", "peer", "name", "eth0", "netns", str(holder.pid))
        run("ip", "link", "set", "dev", port, "master", "switch", "up")
        self._set_address(name, "eth0")

    def _set_address(self, name, device):
        # Without a fixed MAC address, a bridge changes its own with each new port.
        mac = f"02:00:00:00:00:{NAMES.index(name):02x}"
        script = f"link set dev lo up\naddress add {ADDRESSES[name]}/24 dev {device}\nlink set dev {device} address {mac} up\n"
        run(*self.launcher(name), "ip", "-batch", "-", stdin=script)
