"""Validates all rendered objects against the schemas of several Kubernetes versions. Unknown fields are errors.

There are no schemas for the types of other operators, so the functions below check their fields.
"""

import functools

import kubernetes_validate

from helm import PROFILES, find, pod_templates

# Without the cache, each validation would read the same files of several MB.
kubernetes_validate.utils.schema_contents = functools.cache(kubernetes_validate.utils.schema_contents)

VERSIONS = ("1.29", "1.31", "1.33", "1.35", "1.37")
OTHERS = {"ServiceMonitor", "PodMonitor", "PrometheusRule", "Certificate", "Issuer"}
VARIANTS = {
    "plain": {"tls": {"enabled": False}, "tokens": {"enabled": False}, "policies": [{"prefix": "a/"}]},
    "bare": {"injector": {"enabled": False}, "keeper": {"enabled": False}, "tokens": {"enabled": False}, "networkPolicy": {"enabled": False}, "tests": {"enabled": False}},
    "full": {
        "labels": {"team": "platform"},
        "image": {"digest": "sha256:" + "0" * 64, "pullSecrets": ["registry"]},
        "core": {
            "replicas": 5, "log": "debug", "nodeSelector": {"disk": "fast"},
            "tolerations": [{"key": "locks", "operator": "Exists", "effect": "NoSchedule"}], "priorityClassName": "high",
            "podAnnotations": {"a": "b"}, "podLabels": {"c": "d"}, "env": [{"name": "RUST_BACKTRACE", "value": "1"}],
            "persistence": {"storageClass": "-", "annotations": {"e": "f"}}, "service": {"annotations": {"g": "h"}},
        },
        "rules": [{"identities": ["system:serviceaccount:shop:*"], "prefixes": ["shop/"], "may": ["read", "claim"]}],
        "tokens": {"source": "values", "issuer": "https://kubernetes.default.svc", "jwks": '{"keys":[]}'},
        "backup": {"enabled": True, "persistence": {"existingClaim": "backups"}}, "drill": {"enabled": True},
        "restore": {"from": "backups/a.backup"}, "policies": [{"prefix": "a/"}], "fleet": {"name": "eu", "join": "a:5627"},
        "mesh": {"ambient": True},
        "injector": {"failurePolicy": "Fail", "nodeSelector": {"i": "j"}, "podAnnotations": {"k": "l"}},
        "networkPolicy": {"sidecars": [{"ipBlock": {"cidr": "10.0.0.0/8"}}], "webhookCallers": [{"ipBlock": {"cidr": "192.0.2.1/32"}}]},
        "telemetry": {"otlpEndpoint": "http://collector:4318"},
    },
}


def validated(objects, version):
    """Returns the schemas' errors, and the number of validated objects."""
    complaints, asked = [], 0
    for it in objects:
        if it["kind"] in OTHERS:
            continue
        asked += 1
        name = f"{it['kind']}/{it['metadata']['name']}"
        try:
            kubernetes_validate.validate(it, version, strict=True)
        except kubernetes_validate.ValidationError as error:
            complaints.append(f"{name}: {'.'.join(map(str, error.path))}: {error.message}")
        except kubernetes_validate.SchemaNotFoundError:
            complaints.append(f"{name}: no schema of {it['apiVersion']}")
    return complaints, asked


def check(world):
    rendered = {profile: world.helm.objects(profile) for profile in PROFILES}
    rendered |= {variant: world.helm.objects("default", values) for variant, values in VARIANTS.items()}
    for name, objects in rendered.items():
        for version in VERSIONS:
            complaints, asked = validated(objects, version)
            world.report.ok(f"{name} is valid for Kubernetes {version}", asked >= 8 and not complaints, f"{asked} validated; " + "\n        ".join(complaints))
    detects_errors(world, rendered["default"])
    prometheus_operator(world, rendered["ha"])
    cert_manager(world, rendered["ha"])


def detects_errors(world, objects):
    """Checks that the schemas detect errors. Otherwise the checks above would prove nothing."""
    service = find(objects, "Service", "sidelock-core")
    for what, spec in {"an unknown field": {"ports": [{"port": 1}], "prots": []}, "a wrong type": {"ports": "http"}}.items():
        wrong, _ = validated([service | {"spec": spec}], VERSIONS[-1])
        world.report.ok(f"the schemas detect {what}", len(wrong) == 1, str(wrong))


def prometheus_operator(world, objects):
    """Checks fields of monitoring.coreos.com/v1 against its API reference."""
    ok = world.report.ok
    nodes = find(objects, "ServiceMonitor", "sidelock-core")["spec"]
    ok("a ServiceMonitor has known fields only", set(nodes) == {"selector", "namespaceSelector", "endpoints"}, str(set(nodes)))
    endpoint = nodes["endpoints"][0]
    ok("the endpoint of the ServiceMonitor has known fields only", set(endpoint) <= {"port", "path", "scheme", "interval", "tlsConfig", "relabelings"}, str(set(endpoint)))
    ok("the ServiceMonitor has the CA", endpoint["tlsConfig"]["ca"] == {"secret": {"name": "sidelock-core-tls", "key": "ca.crt"}}, str(endpoint["tlsConfig"]))
    labels = nodes["selector"]["matchLabels"]
    services = [it["metadata"]["name"] for it in objects if it["kind"] == "Service" and labels.items() <= it["metadata"]["labels"].items()]
    ok("the ServiceMonitor selects the headless service only", services == ["sidelock-nodes"], str(services))
    ports = [port["name"] for port in find(objects, "Service", "sidelock-nodes")["spec"]["ports"]]
    ok("the ServiceMonitor uses a port of that service", endpoint["port"] in ports, str(ports))
    pods = find(objects, "PodMonitor", "sidelock-sidecars")["spec"]
    ok("a PodMonitor has known fields only", set(pods) == {"selector", "namespaceSelector", "podMetricsEndpoints"}, str(set(pods)))
    for name, monitor in {"nodes": endpoint, "sidecars": pods["podMetricsEndpoints"][0]}.items():
        given = {it["targetLabel"]: it["replacement"] for it in monitor["relabelings"] if "targetLabel" in it}
        job = "sidelock-core" if name == "nodes" else "sidelock-sidecar"
        ok(f"the labels of the {name} are those that the alerts expect", given == {"job": job, "cluster": "locks/sidelock", "cell": "locks/sidelock"}, str(given))
    rule = find(objects, "PrometheusRule", "sidelock")["spec"]
    ok("a PrometheusRule has known fields only", set(rule) == {"groups"}, str(set(rule)))
    for group in rule["groups"]:
        wrong = [it for it in group["rules"] if ("alert" in it) == ("record" in it) or "expr" not in it]
        ok(f"group {group['name']} is valid", not wrong and set(group) <= {"name", "interval", "rules"}, str(wrong))


def cert_manager(world, objects):
    """Checks fields of cert-manager.io/v1 against its API reference."""
    ok = world.report.ok
    certificates = {it["metadata"]["name"]: it["spec"] for it in objects if it["kind"] == "Certificate"}
    ok("there are three certificates", set(certificates) == {"sidelock-ca", "sidelock-core", "sidelock-injector"}, str(set(certificates)))
    known = {"isCA", "commonName", "secretName", "duration", "renewBefore", "privateKey", "issuerRef", "dnsNames", "ipAddresses", "usages"}
    issuers = {it["metadata"]["name"] for it in objects if it["kind"] == "Issuer"}
    for name, spec in certificates.items():
        ok(f"{name} has known fields only", set(spec) <= known and {"secretName", "issuerRef"} <= set(spec), str(set(spec)))
        ok(f"{name} has an existing issuer", spec["issuerRef"]["name"] in issuers, str(issuers))
    mounted = {volume["secret"]["secretName"] for _, spec, _ in pod_templates(objects) for volume in spec.get("volumes", []) if "secret" in volume}
    made = {spec["secretName"] for spec in certificates.values()}
    ok("cert-manager creates every mounted secret", mounted <= made, f"{mounted} of {made}")
    ok("no pod mounts the CA's key", certificates["sidelock-ca"]["secretName"] not in mounted)
