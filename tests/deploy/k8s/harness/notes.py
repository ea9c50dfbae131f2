"""Reads what the apps have noted (programs/notes.py), and judges it."""

import collections
import itertools
import json

Hold = collections.namedtuple("Hold", "start end token pod")


class Notes:
    """Each pod appends to a file of its own in a folder that both machines see. All have the same monotonic clock."""

    def __init__(self, folder):
        self.folder, self.offsets, self.all = folder, collections.Counter(), []
        folder.mkdir()
        folder.chmod(0o777)

    def refresh(self):
        for path in self.folder.iterdir():
            with path.open("rb") as file:
                file.seek(self.offsets[path])
                data = file.read()
            complete = data[:data.rfind(b"\n") + 1]
            self.offsets[path] += len(complete)
            self.all += map(json.loads, complete.splitlines())

    def find(self, what, since=0.0, **fields):
        self.refresh()
        return [it for it in self.all if it["what"] == what and it["time"] >= since and fields.items() <= it.items()]

    def holds(self):
        """For each lock, its holds in order: from the grant until the holder last knew it to be safe."""
        latest = {(it["lock"], it["claim"]): Hold(it["start"], it["time"], it["token"], it["pod"]) for it in self.find("held")}
        by_lock = collections.defaultdict(list)
        for (lock, _), hold in latest.items():
            by_lock[lock].append(hold)
        return {lock: sorted(holds) for lock, holds in by_lock.items()}

    def successions(self, since):
        """(lock, hold, next hold) for all that may have changed since this time."""
        pairs = ((lock, *pair) for lock, holds in self.holds().items() for pair in itertools.pairwise(holds))
        return [(lock, first, second) for lock, first, second in pairs if max(first.end, second.end) >= since]
