"""Runs the commands of docs/operate, docs/reference/policies.md and docs/guide/migrating.md, as their reader would paste them, one block after the other."""

import contextlib
import os
import re
import sys

import pages
from copies import Copy, Wrong, living, same
from pykit import Certificates, Cluster, call, clean_environment, run, wait_for
from pykit.production import Credentials, ProductionCluster
from sidecar import Sidecar

HELD = "orders/42"  # the lock that the manual looks at and takes away
PRINTS = re.compile(r"# prints (\S+?)(?:: .*)?$", re.MULTILINE)  # a block with such comments prints exactly these lines
# The pages of each run, in the order in which their commands are pasted. A section that a run names after `#` belongs only to that run.
PAGES = {
    "operators": [f"operate/{page}" for page in ("cluster", "backup", "monitoring", "maintenance")],
    "tls": ["operate/cluster#Certificates and rules", "operate/security"],
    "teams": ["operate/security#Teams", "operate/maintenance#Free leaked claims"],
    "policies": ["reference/policies"],
    "coming-from": ["guide/migrating"],
}
# The scenarios of machines/run, which follow the numbered steps of the procedures.
ON_MACHINES = ("from_one_node", "from_three_nodes", "all_founders_lost")


def play(binary, work, document):
    directory = f"{work}/{document}"
    os.mkdir(directory)
    {"operators": operators, "tls": own_certificates, "teams": teams, "policies": policies, "coming-from": coming_from}[document](binary, directory)


def isolated(*command):
    """Runs the command in namespaces of its own. Its processes end with it, and it ends with the calling thread."""
    namespaces = ["--net", "--pid", "--mount-proc", "--kill-child", *["--map-root-user"] * (os.geteuid() != 0)]
    env = clean_environment(PATH=f"{os.environ['PATH']}:/usr/sbin:/sbin")
    return run("setpriv", "--pdeathsig", "KILL", "unshare", *namespaces, *command, env=env, code=None, timeout=300)


def why_no_machines():
    done = isolated("sh", "-ec", "ip link add name switch type bridge; ip link add name one type veth peer name two")
    return done.returncode and f"network namespaces are not available: {done.stderr.strip()}"


def play_on_machines(binary, work, scenario):
    directory = f"{work}/{scenario}"
    os.mkdir(directory)
    done = isolated("env", f"--chdir={directory}", sys.executable, "-B", f"{pages.ROOT}/tests/process/guide/machines/run", binary, scenario)
    if done.returncode:
        raise Wrong(f"\n{done.stdout}{done.stderr}")


def commands_of(entry):
    page, _, section = entry.partition("#")
    path, named = f"{pages.ROOT}/docs/{page}.md", {it for entries in PAGES.values() for it in entries}
    titles = [section] if section else [title for title in pages.sections(path) if f"{page}#{title}" not in named]
    return [block for title in titles for block in pages.commands(path, title)]


def paste(document, directory, prepare):
    """Runs each block; `prepare` makes ready for it, and says where its core and its sidecar are."""
    blocks = []
    for page in PAGES[document]:
        found = commands_of(page)
        if not found:
            raise Wrong(f"no commands were found in {page}")
        blocks += found
    path = f"{os.path.dirname(directory)}/bin:{os.environ['PATH']}"
    for number, block in enumerate(blocks, 1):
        env = clean_environment(PATH=path, **prepare(block))
        try:
            printed = Copy(f"block-{number}", ["bash", "-euo", "pipefail", "-c", block], directory, env).finish()
            if promised := PRINTS.findall(block):
                same("the output", printed, promised)
        except Wrong as wrong:
            raise Wrong(f"\n{block}{wrong}") from None


def variables(node, sidecar):
    """What docs/operate/cluster.md tells an operator to export. Only the addresses are replaced."""
    block = pages.commands(f"{pages.ROOT}/docs/operate/cluster.md", "Connect as an operator")[0]
    block = block.replace("core-1.example:5627", node.http).replace("127.0.0.1:5625", sidecar.http)
    lines = run("bash", "-euc", f"{block}env", env=clean_environment()).stdout.splitlines()
    return dict(line.split("=", 1) for line in lines if line.startswith("SIDELOCK_"))


def own_certificates(binary, directory):
    """One node and one sidecar with the certificates that docs/operate/cluster.md makes, and its rules."""
    tls = Certificates(f"{directory}/tls", operator="ops")
    rules = pages.only_block(f"{pages.ROOT}/docs/operate/cluster.md", "yaml")
    with Cluster(binary, directory, size=1, tls=tls, rules=rules) as cluster:
        living.add(cluster)
        sidecar = cluster.add_sidecar("cart", keeps_state=True)

        def prepare(block):
            if "sidelock certs" not in block:
                cluster.start()
            return {"SIDELOCK_CORE_URL": cluster.nodes[1].url, "SIDELOCK_URL": sidecar.url}

        paste("tls", directory, prepare)


def teams(binary, directory):
    """Two namespaces with the rule of docs/operate/security.md. In the end, `shop` holds only the shared lock."""
    rules = pages.only_block(f"{pages.ROOT}/docs/operate/security.md", "yaml")
    with ProductionCluster(binary, directory, Credentials(binary, f"{directory}/tls"), rules=rules) as cluster:
        living.add(cluster)
        shop, bank = (cluster.add_pod(team, "--shared-prefix", "shared/", team=team) for team in ("shop", "bank"))
        cluster.start()
        node = cluster.wait_for_leader()
        node.wait_for_table_version()
        paste("teams", directory, lambda _: {**variables(node, shop), "SHOP": shop.url, "BANK": bank.url})
        held = [lock["name"] for lock in node.get("/v1/locks?state=held&consistency=linearizable")["items"]]
        if held != ["shared/db"]:
            raise Wrong(f"in the end these locks are held: {held}")


def coming_from(binary, directory):
    with contextlib.ExitStack() as stack:
        sidecar = Sidecar(binary, directory)
        stack.callback(sidecar.cluster.kill)
        paste("coming-from", directory, lambda _: {"SIDELOCK_URL": sidecar.pod.url})


class Site(contextlib.ExitStack):
    """What the reader has: a cluster and two sidecars."""

    def __init__(self, binary, directory):
        super().__init__()
        self.cluster = ProductionCluster(binary, directory, Credentials(binary, f"{directory}/tls"))
        self.cluster.add_pod("pod-1")
        self.cluster.add_pod("pod-2")

    def start(self, cluster):
        living.add(self.enter_context(cluster))
        cluster.start()
        return cluster

    def prepare(self, _block):
        return variables(self.cluster.wait_for_leader(), self.cluster.sidecars[0])


def operators(binary, directory):
    """In the end the lock was taken away."""
    with Site(binary, directory) as site:
        cluster = site.start(site.cluster)
        sidecar = cluster.sidecars_http[0]
        status, answer = call(sidecar, "PUT", "/v1/claims/held", {"lock": HELD, "ttl_ms": 600_000})
        if status != 201:
            raise Wrong(f"no hold to look at: {status} {answer}")
        paste("operators", directory, site.prepare)
        wait_for("the hold to be broken", lambda: call(sidecar, "GET", "/v1/claims/held")[1]["state"] == "revoked")


def policies(binary, directory):
    """In the end the cluster has the policies of the page's two files."""
    first, grouping = (pages.only_block(f"{pages.ROOT}/docs/reference/policies.md", "yaml", section) for section in ["", "Grouping waiters"])
    with open(f"{directory}/policies.yaml", "w") as file:
        file.write(first + grouping.removeprefix("policies:\n"))
    with Site(binary, directory) as site:
        cluster = site.start(site.cluster)
        paste("policies", directory, site.prepare)
        found = cluster.wait_for_leader().get("/v1/policies")["items"]
        if [policy["prefix"] for policy in found] != ["jobs/", "prod/migrations/", "prod/stock/"] or not found[-1]["group_waiters"]:
            raise Wrong(f"in the end the policies are {found}")
