"""The certificates of a release: what they contain, when they are renewed, and a change of the authority."""

import base64
import json
import ssl
import time

import yaml
from cryptography import x509
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from cryptography.x509.oid import ExtendedKeyUsageOID

from harness.commands import wait_for
from harness.namespace import RESTRICTED, container_status
from harness.release import CORE, NAME, component, http_get, served_certificate
from harness.servers import Authority

CA, NODES, INJECTOR = "sidelock-ca", f"{CORE}-tls", "sidelock-injector-tls"
NODE_NAMES = (f"{CORE}.sidelock.svc", f"{CORE}.sidelock.svc.cluster.local", "*.sidelock-nodes.sidelock.svc.cluster.local", "localhost")
INJECTOR_NAME, INJECTOR_PORT = "sidelock-injector.sidelock.svc", 8443
VALID_UNTIL = "sidelock.dev/valid-until"
DAY = 86_400


def extension(certificate, kind):
    return certificate.extensions.get_extension_for_class(kind).value


def check_contents(world, release):
    """Checks names, dates, keys and usages of the keeper's certificates. tests/deploy/chart does that for Helm's."""
    ok, authority = world.ok, release.secret(CA)["ca.crt"]
    ca = x509.load_pem_x509_certificate(authority)
    ok("the CA may sign certificates", extension(ca, x509.BasicConstraints).ca)
    for name, common_name, hosts in ((NODES, CORE, {*NODE_NAMES, "127.0.0.1", "::1"}), (INJECTOR, "sidelock-injector", {INJECTOR_NAME})):
        secret = release.secret(name)
        leaf = x509.load_pem_x509_certificate(secret["tls.crt"])
        leaf.verify_directly_issued_by(ca)
        ok(f"{name} contains the CA, but not its key", secret["ca.crt"] == authority and "ca.key" not in secret)
        ok(f"{name} contains the key of its certificate", load_pem_private_key(secret["tls.key"], None).public_key() == leaf.public_key())
        days = (leaf.not_valid_after_utc - leaf.not_valid_before_utc).days
        ok(f"{name} has the lifetime from the values", days in (1095, 1096), str(days))
        usages = set(extension(leaf, x509.ExtendedKeyUsage))
        ok(f"{name} works for servers and clients", {ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH} <= usages, str(usages))
        names = {str(it.value) for it in extension(leaf, x509.SubjectAlternativeName)}
        ok(f"{name} has its names", hosts <= names and leaf.subject.rfc4514_string() == f"CN={common_name}", f"{leaf.subject} {names}")
    bundles = {base64.b64decode(it["clientConfig"]["caBundle"]) for it in release.webhook()["webhooks"]}
    ok("the webhook configuration contains the CA", bundles == {authority})


def wait_served(world, release):
    """Waits until nodes and injectors use the certificates of their secrets."""
    authority = release.secret(CA)["ca.crt"]
    for name, secret, where in (("core", NODES, {}), ("injector", INJECTOR, {"port": INJECTOR_PORT, "name": INJECTOR_NAME})):
        wanted = {ssl.PEM_cert_to_DER_cert(release.secret(secret)["tls.crt"].decode())}

        def is_served(name=name, where=where, wanted=wanted):
            return {served_certificate(it, authority, **where) for it in release.pods(component(name))} == wanted

        world.eventually(f"all pods serve the new {secret}", is_served)
    world.ok("new pods still get a sidecar", world.is_injecting())


def changed_by_upgrade(release, values):
    """The secrets that this upgrade would change."""
    manifest = json.loads(release.upgrade(values, "--dry-run=server", "--output=json"))["manifest"]
    rendered = {it["metadata"]["name"]: it["data"] for it in yaml.safe_load_all(manifest) if it and it["kind"] == "Secret"}
    return {name for name in (CA, NODES, INJECTOR) if rendered[name] != release.get("secret", name)["data"]}


def kept_and_renewed(world):
    release, ok = world.usual_release(), world.ok
    rendered = json.loads(release.upgrade({}, "--dry-run=server", "--output=json"))["manifest"]
    ok("an upgrade without changes renders the same text", rendered.strip() == release.helm("get", "manifest", NAME).strip())
    ok("more nodes need no new certificate", not changed_by_upgrade(release, {"core": {"replicas": 5}}))
    ok("a new domain needs new certificates, but no new CA", changed_by_upgrade(release, {"clusterDomain": "other.local"}) == {NODES, INJECTOR})
    noted = int(release.get("secret", NODES)["metadata"]["annotations"][VALID_UNTIL])
    expiry = x509.load_pem_x509_certificate(release.secret(NODES)["tls.crt"]).not_valid_after_utc.timestamp()
    ok("Helm reads the expiry from an annotation", abs(noted - expiry) < 60, f"{noted} {expiry}")
    for days, changed in ((366, set()), (364, {NODES})):
        release.kubectl("annotate", "secret", NODES, "--overwrite", f"{VALID_UNTIL}={int(time.time()) + days * DAY}")
        ok(f"with {days} days left, an upgrade renews {changed or 'nothing'}", changed_by_upgrade(release, {}) == changed)
    with world.contended("renewed certificates"):
        nodes, before = release.node_uids(), {it: release.secret(it) for it in (CA, NODES, INJECTOR)}
        world.manual.run("Renew certificates", "delete secret")
        world.manual.run("Renew certificates", "helm upgrade")
        ok("the certificates are new, and the CA is not", {it for it in before if release.secret(it) != before[it]} == {NODES, INJECTOR})
        wait_served(world, release)
        ok("no node has restarted", release.node_uids() == nodes)
        # Only new connections check the new certificate.
        release.delete_nodes(release.status()["leader"] - 1)
        world.eventually("a restarted node rejoins", release.is_healthy)


def switched_source(world):
    """The keeper takes over from Helm, and hands back."""
    release = world.usual_release()
    authority = release.secret(CA)
    for source, options in (("keeper", []), ("selfSigned", ["--take-ownership", "--force-conflicts"])):
        with world.contended(f"to {source}"):
            release.upgrade({"tls": {"source": source}}, "--wait", *options)
            world.eventually(f"to {source}: all secrets exist", lambda: all(release.has("secret", it) for it in (CA, NODES, INJECTOR)))
            world.ok(f"to {source}: the CA is the same", release.secret(CA) == authority)
            world.eventually(f"to {source}: new pods get a sidecar", world.is_injecting)
            release.delete_nodes(2)
            world.eventually(f"to {source}: a restarted node rejoins", release.is_healthy)


def renewed_authority(world):
    """Helm has created a CA that ends soon, and the keeper takes over, as the runbook says."""
    release = world.install({"tls": {"selfSigned": {"caDays": 30}}})
    before = release.secret(CA)
    with world.contended("renewed authority"):
        release.upgrade({"tls": {"source": "keeper", "selfSigned": {"caDays": 3650}}}, "--wait")
        after = release.secret(CA)
        old, new = (x509.load_pem_x509_certificate(it["ca.crt"]) for it in (before, after))
        world.ok("the CA has the same key and ten more years", after["ca.key"] == before["ca.key"] and (new.not_valid_after_utc - old.not_valid_after_utc).days > 3600)
        world.eventually("new pods get a sidecar", world.is_injecting)
        wait_served(world, release)
        world.ok("a client with the old CA accepts the nodes", all(served_certificate(it, before["ca.crt"]) for it in release.nodes()))
        # The contenders have the old CA, and only new connections check the new certificate.
        release.delete_nodes(release.status()["leader"] - 1)
        world.eventually("a restarted node rejoins", release.is_healthy)


def store(release, name, certificate_and_key, authorities):
    files = {"tls.crt": certificate_and_key[0].read_text(), "tls.key": certificate_and_key[1].read_text(), "ca.crt": authorities.decode()}
    release.apply({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": files})


def accepts_client(pod, authority, certificate_and_key):
    try:
        return bool(http_get(pod, "/metrics", authority, certificate_and_key))
    except OSError:
        return False


def new_authority(world):
    """With `tls.source: secret`. A pod's file has only the CA from when the pod was created."""
    world.clear()
    release, apps = world.release.ensure(RESTRICTED), world.apps
    old, new = Authority(world.new_folder()), Authority(world.new_folder())
    first, second = (it.issue(CORE, "IP:127.0.0.1", *(f"DNS:{name}" for name in NODE_NAMES)) for it in (old, new))
    store(release, "nodes", first, old.pem)
    store(release, "webhook", old.issue("webhook", f"DNS:{INJECTOR_NAME}"), old.pem)
    secrets = {"core": "nodes", "identity": CORE, "injector": "webhook", "injectorCa": old.pem.decode()}
    release.install({"tls": {"source": "secret", "secret": secrets}})
    world.wait_injection()
    with world.contended("new authority"):
        pods = apps.contenders()
        store(release, "nodes", first, old.pem + new.pem)
        for pod in pods:
            wait_for("a sidecar learns the new CA", lambda pod=pod: "new trusted authorities" in apps.log(pod["metadata"]["name"], "sidelock"))
        wait_for("all nodes trust the new CA", lambda: all(accepts_client(it, old.pem, second) for it in release.nodes()))
        store(release, "nodes", second, old.pem + new.pem)
        world.eventually("all nodes have a certificate of the new CA", lambda: all(served_certificate(it, new.pem) for it in release.nodes()))
    with world.contended("restarted sidecars"):
        world.ok("the pods have only the old CA", {it["metadata"]["annotations"]["sidelock.dev/ca"].encode() for it in pods} == {old.pem})
        for pod in pods:
            world.machines.signal(pod, "sidelock", "SIGKILL")
        world.eventually("the sidecars restart", lambda: all(container_status(it, "sidelock")["restartCount"] == 1 for it in apps.contenders()))
