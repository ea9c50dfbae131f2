"""What the parts share: the cluster, the release that is installed in it, and the checks for all procedures."""

import collections
import contextlib
import shutil
import tempfile
import time
from pathlib import Path

from harness.apps import APPS, TEMPORARY, Apps, idle_pod
from harness.commands import WAIT_SECONDS, Failed, attempt, run, wait_for
from harness.images import ROOT, Images
from harness.machines import Machines
from harness.manual import Manual
from harness.namespace import CREATED, is_ready
from harness.release import Release

SHOP_RULE = {"identities": ["system:serviceaccount:shop:cart"], "prefixes": ["shop/"], "may": ["read", "claim"]}
APPS_RULE = {"identities": [f"system:serviceaccount:{APPS}:*"], "prefixes": [f"{APPS}/"], "may": ["read", "claim"]}
# All else has the chart's defaults.
USUAL_VALUES = {"ownNamespace": False, "rules": [SHOP_RULE, APPS_RULE]}
LOG_LINES = 12


class World:
    def __init__(self, report, work, cache, binary, earlier):
        self.report, self.ok, self.work, self.earlier = report, report.ok, work, earlier
        self.binary = binary
        self.machines = Machines(work)
        self.images = Images(self.machines, cache)
        self.checkout = self.new_folder()
        shutil.copytree(ROOT / "helm", self.checkout / "helm")
        self.manual, self.release = Manual(self.checkout), Release(self.checkout)
        self.apps, self.is_usual, self.is_installing = None, False, False

    def new_folder(self):
        return Path(tempfile.mkdtemp(dir=self.work))

    def clear(self):
        """Deletes all releases with their data, and all apps."""
        cluster_wide = "mutatingwebhookconfigurations,clusterrolebindings,clusterroles"
        run("kubectl", "delete", cluster_wide, "--selector=app.kubernetes.io/instance=sidelock")
        # Otherwise the namespaces would stay for half of their pods' grace period.
        run("kubectl", "delete", "cronjobs,jobs,deployments,replicasets,statefulsets,pods", "--all", "--all-namespaces", "--ignore-not-found")
        run("kubectl", "delete", "namespaces", f"--selector={CREATED}")
        self.apps, self.is_usual = Apps(self.new_folder() / "notes"), False

    def install(self, values, checkout=None):
        """Replaces the release with a new one."""
        self.clear()
        self.release.install(values, checkout=checkout)
        self.wait_injection()
        return self.release

    def usual_release(self):
        """Three nodes with USUAL_VALUES. Parts share this release, and leave it in working order."""
        if not self.is_usual:
            self.is_installing = True
            self.install(USUAL_VALUES)
            self.is_usual, self.is_installing = True, False
        return self.release

    def is_injecting(self):
        try:
            pod, _ = self.apps.create(idle_pod("trial"), "--dry-run=server")
        except Failed as refusal:
            if "failed calling webhook" not in str(refusal):
                raise
            return False
        return "initContainers" in pod["spec"]

    def wait_injection(self):
        """kube-proxy learns of a ready injector a moment after Helm."""
        wait_for("new pods get a sidecar", self.is_injecting)

    def delete_temporary(self):
        run("kubectl", "delete", "jobs,pods", "--all-namespaces", f"--selector={TEMPORARY}")

    def eventually(self, name, condition, seconds=WAIT_SECONDS):
        """A check that waits. The part ends if it fails."""
        result = wait_for(name, condition, seconds=seconds)
        self.ok(name, True)
        return result

    @contextlib.contextmanager
    def contended(self, name, may_lose=None):
        """Apps contend before, during and after the block. `may_lose` tells from a note of a loss whether it is expected.

        Yields the time at which the procedure begins."""
        self.apps.start_contenders()
        self.apps.wait_progress()
        began = time.monotonic()
        yield began
        self.apps.wait_progress()
        self.judge(name, began, may_lose)

    def judge(self, name, began, may_lose):
        notes = self.apps.notes
        successions = notes.successions(began)
        if not successions:
            raise Failed("no lock has changed hands")
        overlaps = [(lock, first, second) for lock, first, second in successions if second.start < first.end]
        self.ok(f"{name}: no two apps hold a lock at once", not overlaps, str(overlaps[:5]))
        falling = [(lock, first, second) for lock, first, second in successions if second.token <= first.token]
        self.ok(f"{name}: tokens rise", not falling, str(falling[:5]))
        losses = notes.find("lost", began)
        unexpected = [it for it in losses if not (may_lose and may_lose(it))]
        self.ok(f"{name}: no {'other ' if may_lose else 'healthy '}holder loses its lock", not unexpected, str(unexpected[:5]))
        pause = max(second.start - first.end for lock, first, second in successions if lock == "shared")
        troubles = collections.Counter(it["reason"] for it in losses + notes.find("error", began))
        print(f"        {len(successions)} grants, longest pause {pause:.1f} s, errors and losses: {dict(troubles) or 'none'}", flush=True)

    def print_state(self):
        """For a part that has failed."""
        print(attempt("kubectl", "get", "pods,jobs,persistentvolumeclaims", "--all-namespaces").stdout)
        events = attempt("kubectl", "get", "events", "--all-namespaces", "--field-selector=type=Warning", "--sort-by=lastTimestamp")
        print(*events.stdout.splitlines()[-LOG_LINES:], sep="\n")
        for namespace in filter(None, (self.release, self.apps)):
            for pod in namespace.get("pods")["items"]:
                name = pod["metadata"]["name"]
                log = namespace.attempt("logs", name, "--all-containers", "--ignore-errors", f"--tail={LOG_LINES}").stdout
                print(f"--- {name}{'' if is_ready(pod) else ', not ready'}\n{log}", end="", flush=True)
