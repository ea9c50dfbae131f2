#!/usr/bin/env python3
"""Sends every example of the OpenAPI document to a real sidecar, and checks the responses against the document.

    tests/process/openapi/run.py PATH_OF_SIDELOCK [SCENE...]

Each scene has its own `sidelock dev`, because claim ids cannot be used again. The scenes are in scenes.py, the rules for
the document in judge.py. SCENE is a part of a scene's name.
"""

import concurrent.futures
import os
import shutil
import signal
import sys
import tempfile

sys.dont_write_bytecode = True
sys.path.append(os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", ".."))

import judge
import scenes
from document import PROBLEM, Document
from pykit import ROOT, Report
from server import Server

AT_ONCE = 4  # servers
DRAINED_MAX = 30  # seconds


class Replay:
    def __init__(self, document, binary, directory):
        self.document, self.binary, self.directory = document, binary, directory
        self.seen, self.codes = set(), set()

    def server(self):
        return Server(self.binary, tempfile.mkdtemp(dir=self.directory))

    def send(self, server, step):
        """Returns the response and what is wrong with it."""
        operation = self.document.operations[step.operation]
        request = operation.request(step.example, step.given, step.optional)
        answer = server.send(request.method, request.path, request.headers | step.headers, request.body)
        self.seen.add((step.operation, str(answer.status)))
        wrong = operation.check(answer)
        return answer, wrong and f"{request}: {wrong}"

    def play(self, scene):
        """Returns what is wrong with the responses of a scene."""
        try:
            return self._play(scene)
        except Exception as failure:  # the other scenes continue
            return repr(failure)

    def _play(self, scene):
        with self.server() as server:
            for step in scene.before:
                answer, wrong = self.send(server, step)
                if wrong or answer.status >= 300:
                    return wrong or f"before it, {step.operation} got {answer.status}: {answer.text}"
            answer, wrong = self.send(server, scene.step)
            if answer.status != scene.status if scene.status else answer.status >= 300:
                return f"{answer.status}, not {scene.status or 'a success'}: {answer.text}"
            if scene.step.operation == "drain" and server.process.wait(DRAINED_MAX):
                return f"the server drained and exited with {server.process.returncode}"
            return wrong

    def refuse(self, server, refused):
        """Returns what is wrong with an error response."""
        answer = server.send(refused.method, refused.path, refused.headers, refused.body)
        wrong = self.document.operations[refused.operation].check(answer)
        if wrong or answer.status != refused.status or answer.headers.get_content_type() != PROBLEM:
            return wrong or f"{answer.status} {answer.text}"
        if f'"{refused.code}"' not in answer.text or refused.code not in self.document.codes():
            return f"another code: {answer.text}"
        return None

    def not_seen(self):
        """Yields documented responses that no scene has got, except those in NOT_HERE."""
        documented = {(operation.id, status) for operation in self.document.operations.values() for status in operation.own}
        missing = documented - self.seen
        yield from (f"{operation}: no scene gets {status}" for operation, status in missing - scenes.NOT_HERE.keys())
        yield from (f"{operation}: a scene gets {status}, so remove it from NOT_HERE" for operation, status in scenes.NOT_HERE.keys() - missing)


def main():
    binary, wanted = os.path.abspath(sys.argv[1]), sys.argv[2:]
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    document, files = Document(f"{ROOT}/openapi/sidelock.json"), {}
    for name in ("openapi/examples.json", "docs/reference/errors.md"):
        with open(f"{ROOT}/{name}") as file:
            files[name] = file.read()
    directory = tempfile.mkdtemp(prefix="sidelock-openapi-")
    results = []
    try:
        replay = Replay(document, binary, directory)
        played = [scene for scene in (*scenes.automatic(document), *scenes.OTHERWISE)
                  if not wanted or any(part in str(scene) for part in wanted)]
        with concurrent.futures.ThreadPoolExecutor(AT_ONCE) as threads:
            results += zip(map(str, played), threads.map(replay.play, played))
        if not wanted:
            with replay.server() as server:
                results += [(f"{each.code}: {each.method} {each.path}", replay.refuse(server, each)) for each in scenes.REFUSED]
            for rule in judge.RULES:
                results.append((rule.__name__, "\n    ".join(rule(document, files))))
            results.append(("every documented response occurs", "\n    ".join(replay.not_seen())))
    finally:
        shutil.rmtree(directory, ignore_errors=True)
    report = Report(quiet=True)
    for name, wrong in results:
        report.ok(name, not wrong, wrong)
    return report.finish()


if __name__ == "__main__":
    sys.exit(main())
