"""Installs, upgrades and uninstalls the chart, with Helm and without."""

import json

import yaml

from harness.apps import APPS, CONTENDERS
from harness.commands import attempt, run
from harness.images import REGISTRY, ROOT
from harness.namespace import RESTRICTED, container_status
from harness.release import CORE, NAME
from parts.certificates import check_contents, wait_served

UPGRADE = "Upgrade and roll back"
KINDS = (
    "clusterrolebindings,clusterroles,configmaps,cronjobs,deployments,mutatingwebhookconfigurations,networkpolicies,"
    "poddisruptionbudgets,rolebindings,roles,secrets,serviceaccounts,services,statefulsets"
)
# The authority lives as long as the data. Helm does not delete the objects of a test.
KEPT = {"secret/sidelock-ca", "serviceaccount/sidelock-test"}


def install(world):
    release, ok = world.usual_release(), world.ok
    world.eventually("three nodes are ready, and voters", release.is_healthy)
    stored, keys = release.get("configmap", "sidelock-tokens")["data"], json.loads(run("kubectl", "get", "--raw", "/openid/v1/jwks"))
    issuer = json.loads(run("kubectl", "get", "--raw", "/.well-known/openid-configuration"))["issuer"]
    expected = {"keys": sorted(keys["keys"], key=lambda it: it["kid"]), "issuers": [issuer]}
    ok("the issuer and the keys of tokens are stored", (stored["issuer"], json.loads(stored["jwks.json"])) == (issuer, expected), str(stored))
    version, log = json.loads(run("kubectl", "get", "--raw", "/version")), release.log("deployment/sidelock-injector", "injector")
    ok("the injector reads the version of the API server", f'"kubernetes":"{version["major"]}.{version["minor"]}"' in log, log)
    images = {it["image"] for pod in release.get("pods")["items"] for it in pod["spec"]["containers"]}
    ok("all pods have the same image", len(images) == 1, str(images))
    output = release.helm("test", NAME)
    ok("`helm test` succeeds", "Succeeded" in output, output)


def reinstall(world):
    """Without nodes, holders lose their locks. The volumes stay, so it is the same Sidelock cluster afterwards."""
    release, apps = world.usual_release(), world.apps
    values, authority = release.values(), release.secret("sidelock-ca")
    apps.park("reinstall")
    with world.contended("uninstall and install", may_lose=lambda _: True) as began:
        pods = apps.contenders()
        world.manual.run("Uninstall", "helm uninstall")
        left = set(release.kubectl("get", KINDS, "--selector", f"app.kubernetes.io/instance={NAME}", "--output=name").split())
        world.ok("all other objects of the release are deleted", left <= KEPT, str(left))
        world.eventually("new pods start without a sidecar", lambda: not world.is_injecting())
        for pod in pods:
            apps.wait_note("lost", began, pod=pod["metadata"]["name"], task="hold")
        release.install(values)
    world.ok("the authority is the same", release.secret("sidelock-ca") == authority)
    before, after = ([container_status(pod, "sidelock")["containerID"] for pod in it] for it in (pods, apps.contenders()))
    world.ok("the sidecars have not restarted", before == after)
    world.ok("a durable lock from before is still held", apps.is_parked("reinstall"))
    world.wait_injection()


def uninstall(world):
    release = world.usual_release()
    world.is_usual = False
    world.manual.run("Uninstall", "helm uninstall")
    world.ok("the nodes' volumes stay", set(release.volumes()) == {0, 1, 2})
    world.manual.run("Uninstall", "delete namespace")
    left = run("kubectl", "get", f"persistentvolumeclaims,{KINDS}", "--all-namespaces", "--output=name")
    world.ok("nothing of Sidelock is left", NAME not in left, str([it for it in left.split() if NAME in it]))


def upgrade_and_roll_back(world):
    commit, checkout, binary = world.earlier.name, world.new_folder(), world.earlier / "sidelock"
    if not binary.exists() or attempt("git", "archive", f"--output={checkout}/chart.tar", commit, "helm", cwd=ROOT).returncode != 0:
        world.report.ignore(f"from {commit[:7]}", "needs the history of this checkout (git fetch --unshallow)")
        world.manual.unused -= {it for it in world.manual.unused if it[0] == UPGRADE}
        return
    run("tar", "--extract", "--file=chart.tar", cwd=checkout)
    world.images.sidelock(binary, checkout / "helm/sidelock")
    release = world.install({}, checkout)
    authority = release.secret("sidelock-ca")
    for name, command, source in (("upgrade", "helm upgrade", world.checkout), ("rollback", "helm rollback", checkout)):
        with world.contended(name):
            change_version(world, name, command, source)
    with world.contended("second upgrade and finalize"):
        change_version(world, "second upgrade", "helm upgrade", world.checkout)
        world.manual.run(UPGRADE, "finalize")
    world.ok("the authority is the same", release.secret("sidelock-ca") == authority)


def change_version(world, name, command, checkout):
    world.manual.run(UPGRADE, command)
    world.release.wait_rollout("injector")
    world.manual.run(UPGRADE, "rollout restart", APPS=APPS)
    version = yaml.safe_load((checkout / "helm/sidelock/Chart.yaml").read_text())["appVersion"]
    images = [it["spec"]["containers"][0]["image"] for it in world.release.nodes()]
    images += [it["spec"]["initContainers"][0]["image"] for it in world.apps.contenders()]
    world.ok(f"{name}: nodes and sidecars run {version}", images == [f"{REGISTRY}/sidelock:{version}"] * 5, str(images))
    world.eventually(f"{name}: the cluster is healthy", world.release.is_healthy)


def gitops(world):
    """Like Argo CD: Helm only renders, and sees no cluster."""
    world.clear()
    release, apps = world.release.ensure(RESTRICTED), world.apps

    def render():
        return release.helm("template", NAME, "helm/sidelock", "--skip-tests", "--set", f"image.repository={REGISTRY}/sidelock")

    first = render()
    release.kubectl("apply", "--filename=-", stdin=first)
    world.eventually("the first apply gives a cluster", release.is_healthy)
    release.wait_rollout("injector")
    world.eventually("new pods get a sidecar", world.is_injecting)
    check_contents(world, release)
    with world.contended("second apply"):
        nodes, authority, second = release.node_uids(), release.secret("sidelock-ca"), render()
        world.ok("the chart renders the same text again", first == second)
        release.kubectl("apply", "--filename=-", stdin=second)
        world.ok("right after the second apply, new pods get a sidecar", world.is_injecting())
        apps.kubectl("rollout", "restart", f"deployment/{CONTENDERS}")
        apps.kubectl("rollout", "status", f"deployment/{CONTENDERS}", "--timeout=5m")
    world.ok("nodes and authority are the same", (release.node_uids(), release.secret("sidelock-ca")) == (nodes, authority))
    with world.contended("renewal by the keeper"):
        before = release.secret(f"{CORE}-tls")
        world.manual.run("Renew certificates", "delete secret")
        secrets = (f"{CORE}-tls", "sidelock-injector-tls")
        world.eventually("the keeper issues the certificates again", lambda: all(release.has("secret", it) for it in secrets))
        world.ok("the certificate is a new one", release.secret(f"{CORE}-tls")["tls.crt"] != before["tls.crt"])
        wait_served(world, release)
    check_replaced_webhook(world, second)


def check_replaced_webhook(world, manifest):
    webhook = next(it for it in yaml.safe_load_all(manifest) if it and it["kind"] == "MutatingWebhookConfiguration")
    run("kubectl", "replace", "--force", "--filename=-", stdin=json.dumps(webhook))
    world.eventually("the keeper gives a new webhook configuration its CA", lambda: "caBundle" in world.release.webhook()["webhooks"][0]["clientConfig"])
    world.eventually("new pods get a sidecar again", world.is_injecting)
