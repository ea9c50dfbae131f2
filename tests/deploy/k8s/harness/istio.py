"""A real Istio with strict mutual TLS: its charts, istiod, the agent and its iptables rules, with a plain Envoy."""

import json

from harness.commands import attempt, run, wait_for
from harness.images import REGISTRY
from harness.namespace import Namespace

SYSTEM = Namespace("istio-system")
MESHED = {"istio-injection": "enabled"}
# With any other platform, Istio would call the metadata addresses of clouds.
NO_CLOUD = {"CLOUD_PLATFORM": "none"}
VALUES = {
    "global": {"hub": REGISTRY, "tag": "1", "imagePullPolicy": "Never", "proxy": {"resources": {"requests": {"cpu": "10m", "memory": "32Mi"}}}},
    "autoscaleEnabled": False, "resources": {"requests": {"cpu": "50m", "memory": "128Mi"}},
    # A plain Envoy has none of Istio's own filters.
    "telemetry": {"enabled": False}, "env": {"PILOT_ENABLE_METADATA_EXCHANGE": "false", "PILOT_ENABLE_ALPN_FILTER": "false", **NO_CLOUD},
    "meshConfig": {"defaultConfig": {"concurrency": 1, "proxyMetadata": NO_CLOUD}},
}
STRICT = {"apiVersion": "security.istio.io/v1", "kind": "PeerAuthentication", "metadata": {"name": "default"}, "spec": {"mtls": {"mode": "STRICT"}}}


class Istio:
    def __init__(self, images):
        self.images, self.charts = images, images.cache / "istio/module/manifests/charts"

    def ensure(self):
        """Installs it, unless it runs."""
        if SYSTEM.has("deployment", "istiod"):
            return self
        if attempt("helm", "status", "istio-base", "--namespace", SYSTEM.name).returncode != 0:
            self.images.istio()
            self.install("istio-base", "base")
        self.configure()
        wait_for("istiod validates its objects", lambda: SYSTEM.attempt("apply", "--filename=-", stdin=json.dumps(STRICT)).returncode == 0)
        return self

    def configure(self, *options):
        """Installs istiod with the test's values, and these options of Helm."""
        self.install("istiod", "istio-control/istio-discovery", "--reset-values", f"--set-json={json.dumps(VALUES)}", "--wait", *options)

    def install(self, name, chart, *options):
        run("helm", "upgrade", "--install", name, self.charts / chart, "--namespace", SYSTEM.name, "--create-namespace", "--server-side=false", *options)
