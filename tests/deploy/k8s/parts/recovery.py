"""Backups and drills, and restores from the backup volume."""

import os
import re

from harness.commands import wait_for
from harness.release import CORE, component, http_get
from parts import disks

SECTION, CLAIM = "Restore a backup", "sidelock-backups"
TIMES = ("sidelock_backup_last_success_seconds", "sidelock_drill_last_success_seconds")
# No scheduled job may run in between.
NEVER = "0 0 29 2 *"
OTHER_UID = 4242
VALUES = {"backup": {"enabled": True, "keep": 1, "schedule": NEVER}, "drill": {"enabled": True, "schedule": NEVER}}


def last_successes(release):
    """From these metrics, the alerts compute whether a backup or a drill is overdue."""
    authority = release.secret("sidelock-ca")["ca.crt"]
    metrics = "".join(http_get(pod, "/metrics", authority) for pod in release.nodes())
    return [max(map(float, re.findall(rf"^{name} (\S+)", metrics, re.MULTILINE))) for name in TIMES]


def wait_jobs(release, name):
    """Returns the status of each job of this component."""
    return [release.wait_job(it["metadata"]["name"]) for it in release.get("jobs", "--selector", component(name))["items"]]


def backup_folder(world):
    return world.work / "volumes" / world.release.get("persistentvolumeclaim", CLAIM)["spec"]["volumeName"]


def backup_files(world):
    return sorted(it.name for it in backup_folder(world).iterdir() if it.is_file())


def with_backups(world):
    release = world.usual_release()
    if not release.has("cronjob", "sidelock-backup"):
        release.upgrade(VALUES)
        wait_jobs(release, "backup")
        wait_jobs(release, "drill")
    return release


def back_up_now(release, name):
    release.kubectl("create", "job", name, "--from=cronjob/sidelock-backup")
    release.wait_job(name)


def backup(world):
    release, ok = world.usual_release(), world.ok
    ok("at first, there was no backup and no drill", not any(last_successes(release)))
    with world.contended("backup and drill"):
        with_backups(world)
        for name in ("backup", "drill"):
            jobs = wait_jobs(release, name)
            ok(f"the first {name} succeeds at its first attempt", [it.get("failed", 0) for it in jobs] == [0], str(jobs))
        ok("the nodes report the times of both", all(last_successes(release)))
        first = backup_files(world)
        back_up_now(release, "second-backup")
    left = backup_files(world)
    ok("the second backup replaces the first", len(left) == 1 and left != first and left[0].endswith("Z.backup"), f"{first} {left}")
    done = release.sidelock("backup", "--out=/missing", "--keep=1")
    ok("a backup without a volume fails", done.returncode == 1 and "missing" in done.stderr, done.stderr)


def restore_from(world, source):
    release = world.release
    volumes = release.volume_names(0, 1, 2)
    world.manual.run(SECTION, "restore.from", BACKUP=source)
    world.eventually("three nodes form a cluster", release.is_healthy)
    world.ok("all have new volumes", not set(volumes) & set(release.volume_names(0, 1, 2)))
    world.ok("the job completes", wait_jobs(release, "restore"))


def restore(world):
    """All holders may lose their locks. Tokens still rise, and the new cluster knows the durable locks of the backup."""
    release, apps = with_backups(world), world.apps
    refused = release.attempt_upgrade({"restore": {"from": "misspelt"}}, "--dry-run=server")
    world.ok("Helm refuses a claim that does not exist", refused.returncode != 0 and "misspelt" in refused.stderr, refused.stderr)
    apps.park("restore")
    back_up_now(release, "last-backup")
    # As if a cluster with another uid had written them.
    for file in backup_folder(world).glob("*.backup"):
        os.chown(file, OTHER_UID, OTHER_UID)
        file.chmod(0o600)
    with world.contended("restore", may_lose=lambda _: True) as began:
        restore_from(world, CLAIM)
    losers = {it["pod"] for it in apps.notes.find("lost", began, task="hold")}
    world.ok("all holders of session claims know of their loss", losers == {it["metadata"]["name"] for it in apps.contenders()}, str(losers))
    world.ok("a durable lock of the backup is still held", apps.is_parked("restore"))


def after_restore(world):
    """`restore.from` is still set."""
    release = with_backups(world)
    if "restore" not in release.values():
        restore(world)
    world.apps.park("after-restore")
    disks.replace(world)
    with world.contended("upgrade"):
        release.upgrade({"core": {"podLabels": {"version": "restored"}}}, "--wait")
        world.ok("the job of this upgrade completes", wait_jobs(release, "restore"))
    world.ok("a lock from after the backup is still held", world.apps.is_parked("after-restore"))


def survivor(world):
    """Two of three disks are lost. The third has a durable lock that is in no regular backup."""
    release, apps = with_backups(world), world.apps
    release.make_leader(1)
    apps.park("survivor")
    with world.contended("restore from the survivor", may_lose=lambda _: True), world.machines.unmountable(*release.volume_names(1, 2)):
        release.delete_nodes(1, 2)
        wait_for("the survivor is not ready", lambda: not release.get("statefulset", CORE)["status"].get("readyReplicas"))
        output = world.manual.run(SECTION, "job/survivor")
        (file,) = [it for it in backup_files(world) if it.endswith(".unconfirmed")]
        world.ok("the job's log names the file", file in output, output)
        restore_from(world, f"{CLAIM}/{file}")
    world.ok("the durable lock is still held", apps.is_parked("survivor"))
