"""The rules of docs/guide/plain-http.md for an app that keeps its lock with an open event stream."""

import contextlib
import os
import re
from pathlib import Path

import pages
from copies import Copy, same
from pykit import clean_environment, lock_path
from pykit.production import NAME_PREFIX
from sidecar import Sidecar

LEADER = f"{pages.ROOT}/clients/guide/leader-election/leader.sh"


def play(binary, directory):
    """A healthy stream is never silent for as long as the guide allows. If the sidecar freezes or dies, the guide's leader stops
    while the lock is still its own."""
    page = Path(pages.GUIDE, "plain-http.md")
    silence = re.search(r"^\| silence for (\d+) seconds ", page.read_text(), re.MULTILINE)[1]
    same("the silence that leader.sh allows", re.findall(r"read -r -t (\d+)", Path(LEADER).read_text()), [silence])
    os.mkdir(directory)
    with contextlib.ExitStack() as stack:
        sidecar = Sidecar(binary, directory)
        stack.callback(sidecar.cluster.kill)

        def start(name, *command):
            copy = Copy(name, command, directory, clean_environment(SIDELOCK_URL=sidecar.pod.url))
            stack.callback(copy.kill)
            return copy

        def stops_as_holder(leader, token):
            leader.line("^stopped")
            lock = sidecar.cluster.nodes[1].read(f"{lock_path(f'{NAME_PREFIX}leader/scheduler')}?consistency=linearizable")
            same("the holder when the leader has stopped", [it["token"] for it in lock["holders"]], [token])

        command = pages.only_block(page, "sh", "Keep a lock with an event stream")
        stream = start("stream", "bash", "-c", command.replace("http://localhost:5625", sidecar.pod.url))
        stream.line("^event: granted$")
        for _ in range(2):
            stream.line("^:", int(silence))

        leader = start("leader", "bash", LEADER, "10.0.0.1:80")
        token = int(leader.line(r"^leading with token (\d+)$")[1])
        with sidecar.pod.frozen():
            stops_as_holder(leader, token)
        token = int(leader.line(r"^leading with token (\d+)$")[1])
        sidecar.pod.kill()
        stops_as_holder(leader, token)
