"""Clusters and sidecars with the settings of helm/sidelock and src/injector/sidecar_spec.rs.

    with ProductionCluster(binary, directory, Credentials(binary, f"{directory}/tls")) as cluster:
        pod = cluster.add_pod("till")
        cluster.start()
"""

import json
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from .certificates import Certificates
from .cluster import Cluster
from .processes import reserve_address, run
from .servers import Sidecar
from .tokens import TokenIssuer

TEAM, OTHER_TEAM = "shop", "bank"  # namespaces
NAME_PREFIX = f"{TEAM}/"
MACHINE_IDENTITY = f"spiffe://example.org/ns/{TEAM}/sa/machine"

# Two choices for the chart's value `rules`. With the first, its default, only the name prefixes keep teams apart.
OPEN_RULES = [{"identities": ["*"], "prefixes": [""], "may": ["read", "claim"]}]
TEAM_RULES = [
    {"identities": [f"system:serviceaccount:{team}:*"], "prefixes": [f"{team}/"], "may": ["read", "claim"]}
    for team in (TEAM, OTHER_TEAM)
]
CERTIFICATE_RULES = [
    {"identities": ["ops"], "prefixes": [""], "may": ["read", "break", "admin"]},
    {"identities": [MACHINE_IDENTITY], "prefixes": [NAME_PREFIX], "may": ["read", "claim", "break"]},
    {"identities": ["sidelock-core"], "prefixes": [""], "may": ["read", "admin"]},  # the chart adds this one
]


class Credentials(Certificates):
    """Creates the certificates `core`, `ops` and `machine`, and an issuer of tokens. The clusters of a fleet share them."""

    def __init__(self, binary: str, directory: str) -> None:
        super().__init__(directory, operator="ops")
        run(binary, "certs", "--out", directory, "--sidecar", f"ops,{MACHINE_IDENTITY}")
        self.issuer = TokenIssuer(Path(directory))


class ProductionCluster(Cluster):
    """The nodes have mutual TLS and access rules, and accept tokens."""

    def __init__(self, binary: str, directory: str, credentials: Credentials, *, rules: Sequence[dict] | str = TEAM_RULES,
                 flags: Sequence[str] = (), **options: Any) -> None:
        if isinstance(rules, str):  # YAML that ends in its list of rules
            rules = "\n".join([rules, *(f"  - {json.dumps(rule)}" for rule in CERTIFICATE_RULES)])
        else:
            rules = [*rules, *CERTIFICATE_RULES]
        super().__init__(binary, directory, tls=credentials, rules=rules,
                         flags=[*credentials.issuer.node_flags, *flags], **options)
        self.credentials = credentials
        self._memory = tempfile.TemporaryDirectory(prefix="sidelock-state-", dir="/dev/shm")

    def add_pod(self, name: str, *flags: str, team: str = TEAM, **options: Any) -> Sidecar:
        """An injected sidecar, with the token of the service account `name` and a state directory in memory."""
        subject, token, admin = f"system:serviceaccount:{team}:{name}", self.directory / f"{name}.token", reserve_address()
        token.write_text(self.credentials.issuer.token(subject))
        sidecar = self.add_sidecar(
            name, "--identity", f"{team}/{name}", "--state-dir", f"{self._memory.name}/{name}", "--admin", admin, *flags,
            credential_flags=["--tls-ca", self.credentials.ca, "--token-file", str(token)], name_prefix=f"{team}/", **options)
        sidecar.identity, sidecar.admin = f"{team}/{name} ({subject})", admin
        return sidecar

    def add_machine(self, name: str, *flags: str, **options: Any) -> Sidecar:
        """A sidecar of TEAM outside Kubernetes, with a certificate and a state directory on disk. It may break locks."""
        sidecar = self.add_sidecar(
            name, "--identity", name, "--operator-routes", *flags,
            credential_flags=self.credentials.flags("machine"), name_prefix=NAME_PREFIX, keeps_state=True, **options)
        sidecar.identity = f"{name} ({MACHINE_IDENTITY})"
        return sidecar

    def kill(self) -> None:
        super().kill()
        self._memory.cleanup()
