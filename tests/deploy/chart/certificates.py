"""Checks names, dates, keys and usages of the certificates that Helm creates."""

import base64

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import padding
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from cryptography.x509.oid import ExtendedKeyUsageOID, ExtensionOID

from helm import HELM_CERTIFICATES, find

NAMES = ("sidelock-ca", "sidelock-core-tls", "sidelock-injector-tls")


def secrets(objects):
    return {name: find(objects, "Secret", name) for name in NAMES}


def pem(secret, key):
    return base64.b64decode(secret["data"][key])


def certificate(secret, key="tls.crt"):
    return x509.load_pem_x509_certificate(pem(secret, key))


def signed_by(leaf, ca):
    """Returns whether the names of issuer and CA match. Raises an error if the CA has not signed the certificate."""
    ca.public_key().verify(leaf.signature, leaf.tbs_certificate_bytes, padding.PKCS1v15(), leaf.signature_hash_algorithm)
    return leaf.issuer == ca.subject


def check(world):
    ok = world.report.ok
    objects = world.helm.objects("default", HELM_CERTIFICATES)
    made = secrets(objects)
    ca = certificate(made["sidelock-ca"], "ca.crt")
    ok("the CA certificate may sign others", ca.extensions.get_extension_for_oid(ExtensionOID.BASIC_CONSTRAINTS).value.ca)
    for name in NAMES[1:]:
        leaf = certificate(made[name])
        ok(f"{name} is signed by the CA", signed_by(leaf, ca))
        ok(f"{name} contains the CA", pem(made[name], "ca.crt") == pem(made["sidelock-ca"], "ca.crt"))
        ok(f"{name} does not contain the CA's key", "ca.key" not in made[name]["data"])
        key = load_pem_private_key(pem(made[name], "tls.key"), None)
        ok(f"{name} contains the key of its certificate", key.public_key().public_numbers() == leaf.public_key().public_numbers())
        days = (leaf.not_valid_after_utc - leaf.not_valid_before_utc).days
        ok(f"{name} has the lifetime from the values", days == 1095, str(days))
        valid_until = int(made[name]["metadata"]["annotations"]["sidelock.dev/valid-until"])
        ok(f"{name} has its expiry as an annotation", abs(valid_until - leaf.not_valid_after_utc.timestamp()) < 60, str(valid_until))
        uses = set(leaf.extensions.get_extension_for_oid(ExtensionOID.EXTENDED_KEY_USAGE).value)
        ok(f"{name} works for servers and clients", {ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH} <= uses, str(uses))
    core = certificate(made["sidelock-core-tls"]).extensions.get_extension_for_oid(ExtensionOID.SUBJECT_ALTERNATIVE_NAME).value
    names = set(core.get_values_for_type(x509.DNSName))
    for name in ("sidelock-core.locks.svc", "*.sidelock-nodes.locks.svc.cluster.local", "sidelock-core.locks.svc.cluster.local", "localhost"):
        ok(f"the nodes' certificate is valid for {name}", name in names, str(names))
    addresses = {str(it) for it in core.get_values_for_type(x509.IPAddress)}
    ok("the nodes' certificate is valid for 127.0.0.1 and ::1, for commands in the pod", {"127.0.0.1", "::1"} <= addresses, str(addresses))
    common = certificate(made["sidelock-core-tls"]).subject.rfc4514_string()
    ok("the nodes' certificate has the right common name", common == "CN=sidelock-core", common)
    injector = certificate(made["sidelock-injector-tls"]).extensions.get_extension_for_oid(ExtensionOID.SUBJECT_ALTERNATIVE_NAME).value
    names = injector.get_values_for_type(x509.DNSName)
    ok("the injector's certificate is valid for the name that API servers call", "sidelock-injector.locks.svc" in names, str(names))
    webhook = find(objects, "MutatingWebhookConfiguration", "0-sidelock-injector.locks")
    bundles = {it["clientConfig"]["caBundle"] for it in webhook["webhooks"]}
    ok("the webhook configuration contains the CA", bundles == {made["sidelock-ca"]["data"]["ca.crt"]})
