"""The checks: the page shows the same data as the API, and its buttons do what they say."""

import contextlib
import re
import signal
import subprocess
import tempfile
import time

from browser import open_page, wait_until_equal
from pykit import Cluster, exchange, lock_path, read_line, wait_for
from pykit.production import MACHINE_IDENTITY, NAME_PREFIX
from pykit.servers import Server
from workload import CONSENT_LOCKS, NIGHTLY, SPECIAL_CHARACTERS, STATIC_LOCKS, WORKERS_PER_LOCK, hold, release, wait, workers

WORKERS_SECONDS = 1.5
OPERATIONS = "#view=operations"
CHECKS = []
DISRUPTIVE_CHECKS = []  # these stop servers, change the leader or flood the history, so they run last


def check(function):
    CHECKS.append(function)
    return function


def disruptive_check(function):
    DISRUPTIVE_CHECKS.append(function)
    return function


def open_both_pages(env, fragment=""):
    """Yields the server and the page, first of the leader, then of a sidecar."""
    for server in (env.leader, env.sidecar_1):
        with open_page(env.browser, server, fragment) as ui:
            yield server, ui


@check
def files_have_security_headers(env):
    for server in (env.leader, env.sidecar_1):
        tls = server.tls and server.tls.context()
        for path in ("/ui", "/ui/", "/ui/main.js", "/ui/panels/lock.js", "/ui/style.css", "/ui/icon.svg"):
            status, _, fields = exchange(server.http, "GET", path, tls=tls)
            policy = fields.get("content-security-policy", "")
            assert status == 200 and "default-src 'none'" in policy, f"{path}: {status} {fields}"
            assert fields.get("x-content-type-options") == "nosniff", f"{path}: {fields}"
        status, _, _ = exchange(server.http, "GET", "/ui/no-such-file", tls=tls)
        assert status == 404, status


@check
def node_shows_cluster_members(env):
    def members():
        return [
            [str(m["node"]), m["role"], "yes" if m["leader"] else "", "yes" if m["reachable"] else "no",
             m.get("applied", ""), m.get("lag", "")]
            for m in env.leader.read("/v1/cluster")["members"]
        ]

    with open_page(env.browser, env.leader, OPERATIONS) as ui:
        wait_until_equal(members, lambda: ui.rows("#cluster"))
        leader = env.leader.read("/v1/cluster")["leader"]
        wait_until_equal(f"leader: node {leader}", lambda: ui.text("#server-state"))
        assert not ui.page.locator("#sidecar").is_visible(), "a node shows the panel of a sidecar"


@check
def sidecar_shows_its_status(env):
    def status():
        status = env.sidecar_1.read("/v1/status")
        nodes = [[node["address"], "yes" if node["connected"] else "no", "yes" if node["leader"] else ""]
                 for node in status["cores"]]
        return status["mode"], str(status["claims_granted"]), str(status["claims_queued"]), nodes

    def shown(ui):
        facts = ui.facts("#sidecar-facts")
        return facts["Mode"], facts["Claims held"], facts["Claims waiting"], ui.rows("#sidecar")

    with open_page(env.browser, env.sidecar_1, OPERATIONS) as ui:
        wait_until_equal(status, lambda: shown(ui))
        wait_until_equal("mode: normal", lambda: ui.text("#server-state"))
        assert ui.facts("#sidecar-facts")["Name prefix"] == NAME_PREFIX
        assert not ui.page.locator("#cluster").is_visible(), "a sidecar shows the panel of a node"


@check
def node_shows_who_uses_the_table(env):
    def identities():
        usage = env.leader.read("/v1/cluster")["table_usage"]
        return [[it["identity"], it["claims"], it["bytes"]] for it in usage["identities"]]

    with open_page(env.browser, env.leader, OPERATIONS) as ui:
        wait_until_equal("256 MiB", lambda: ui.facts("#cluster-usage-facts").get("Quota"))
        wait_until_equal(identities, lambda: ui.rows("#cluster-usage"))
        assert {MACHINE_IDENTITY, "system:serviceaccount:shop:demo-sidecar-2"} <= {row[0] for row in identities()}, identities()

        ui.replace_fields(table_usage={
            "claim_bytes": 3 << 29, "history_bytes": 3_584, "ended_id_bytes": 0,
            "identities": [{"identity": "<b>shop</b>", "claims": 2, "bytes": 900}, {"identity": "", "claims": 1, "bytes": 800}],
        })
        facts = {"Quota": "none", "Live claims": "1.5 GiB", "History": "3.5 KiB", "Ids of ended claims": "0 B"}
        wait_until_equal(facts, lambda: ui.facts("#cluster-usage-facts"))
        assert ui.rows("#cluster-usage") == [["<b>shop</b>", 2, 900], ["claims from before table version 3", 1, 800]]

        ui.replace_fields(table_usage=None)
        wait_until_equal(False, ui.page.locator("#cluster-usage").is_visible)
        assert ui.page.locator("#cluster-nodes").is_visible(), "the nodes are hidden too"


@check
def sidecar_shows_its_memory(env):
    # The requests of this check change the other uses.
    def claims():
        uses = env.sidecar_1.read("/v1/status")["memory"]["uses"]
        return [[use["name"], use["bytes"], use["refusals"]] for use in uses if use["name"] == "claims"]

    with open_page(env.browser, env.sidecar_1, OPERATIONS) as ui:
        wait_until_equal("80 MiB", lambda: ui.facts("#sidecar-memory-facts").get("Budget"))
        wait_until_equal(claims, lambda: [row for row in ui.rows("#sidecar-memory") if row[0] == "claims"])
        assert claims()[0][1] > 0, claims()
        assert [row[0] for row in ui.rows("#sidecar-memory")] == ["claims", "connections", "requests", "redis", "caches"]

        ui.replace_fields(used_bytes=20 << 20)
        wait_until_equal("20 MiB (25 %)", lambda: ui.facts("#sidecar-memory-facts")["In use"])

        ui.replace_fields(memory=None)
        wait_until_equal(False, ui.page.locator("#sidecar-memory").is_visible)
        assert ui.page.locator("#sidecar-connections").is_visible(), "the connections are hidden too"
    with open_page(env.browser, env.sidecar_2, OPERATIONS) as ui:
        wait_until_equal("none", lambda: ui.facts("#sidecar-memory-facts").get("Budget"))


@check
def contention_equals_api(env):
    def api_rows(server):
        items = server.read("/v1/contention?window=1m&scope=cluster&limit=20")["items"]
        names = ("lock", "waiters", "waiters_max", "wait_ms", "waits", "wait_max_ms", "holds", "hold_ms", "recalls",
                 "refused_tries")
        return [[item[name] for name in names] for item in items]

    # While claims wait, the total and the longest wait grow with each read.
    def without_growing_values(rows):
        return [[*row[:3], "grows", row[4], "grows", *row[6:10]] if row[1] else row[:10] for row in rows]

    for server, ui in open_both_pages(env, "#view=locks"):
        def shown_locks():
            return [row[0] for row in ui.rows("#contention")]

        # Only now, because a busy machine can take longer than the window to get here.
        busy = {ui.prefix + lock for lock in WORKERS_PER_LOCK}
        with workers((env.sidecar_1, env.sidecar_2)):
            time.sleep(WORKERS_SECONDS)
            wait_for("contention", lambda: busy <= {row[0] for row in api_rows(server) if row[3] and row[6]})
        wait_until_equal(
            lambda: without_growing_values(api_rows(server)), lambda: without_growing_values(ui.rows("#contention"))
        )
        earlier = {row[0]: row[3] for row in ui.rows("#contention")}
        later = {row[0]: row[3] for row in api_rows(server) if row[1]}
        assert later and all(0 < earlier.get(lock, 1) <= waited for lock, waited in later.items()), (earlier, later)
        assert busy <= set(shown_locks()), shown_locks()
        ui.page.locator("#contention-window").select_option("10m")
        longer = lambda: server.read("/v1/contention?window=10m&scope=cluster&limit=20")["items"]
        wait_until_equal(lambda: [item["lock"] for item in longer()], shown_locks)


@check
def wait_graph_equals_api(env):
    def key(claim):
        return f"owner {claim['identity']} {claim['owner']}"

    for server, ui in open_both_pages(env):
        def api_edges():
            return server.read("/v1/waits")["edges"]

        def api_rows():
            return sorted(
                [e["waiter"]["claim_id"], e["waiter"]["identity"], e["lock"], e["blocker"]["claim_id"],
                 e["blocker"]["identity"], "holds the lock" if e["held"] else "is earlier in the queue"]
                for e in api_edges()
            )

        def expected_drawing():
            edges = api_edges()
            waits = {(key(e["waiter"]), f"lock {e['lock']}", "waits-for") for e in edges}
            return sorted(waits | {(f"lock {e['lock']}", key(e["blocker"]), "held-by") for e in edges if e["held"]})

        def drawing():
            return [edge for edge in ui.graph_edges("#wait-graph-svg") if edge[2] != "behind"]

        wait_until_equal(api_rows, lambda: sorted(ui.rows("#wait-graph-table")))
        wait_until_equal(expected_drawing, drawing)
        assert len(api_edges()) >= 8, api_edges()
        # The dashed arrows connect each waiting claim with all claims ahead of it, directly or through others.
        dashed = [edge[:2] for edge in ui.graph_edges("#wait-graph-svg") if edge[2] == "behind"]
        for edge in api_edges():
            if not edge["held"]:
                assert is_reachable(key(edge["waiter"]), key(edge["blocker"]), dashed), edge
        assert_boxes_do_not_overlap(ui, "#wait-graph-svg")


def is_reachable(start, goal, edges):
    found = {start}
    for _ in edges:
        found |= {to for from_, to in edges if from_ in found}
    return goal in found


def assert_boxes_do_not_overlap(ui, graph):
    boxes = ui.page.eval_on_selector_all(
        f"{graph} .node rect",
        "(boxes) => boxes.map((box) => ['x', 'y', 'width', 'height'].map((name) => Number(box.getAttribute(name))))",
    )
    for index, (x, y, width, height) in enumerate(boxes):
        for other_x, other_y, other_width, other_height in boxes[:index]:
            beside = x >= other_x + other_width or other_x >= x + width
            below = y >= other_y + other_height or other_y >= y + height
            assert beside or below, f"two boxes of {graph} overlap"


@check
def lock_order_equals_api(env):
    for server, ui in open_both_pages(env, "#view=deadlocks"):
        order = server.read("/v1/lock-order")
        edges = sorted((e["before"], e["after"], "inverted" if e["inverted"] else "consistent") for e in order["items"])
        assert ("shop/orders", "shop/stock", "inverted") in edges and ("shop/stock", "shop/orders", "inverted") in edges, edges
        wait_until_equal(edges, lambda: ui.graph_edges("#lock-order-svg"))
        rows = sorted([e["before"], e["after"], e["count"], "yes" if e["inverted"] else ""] for e in order["items"])
        wait_until_equal(rows, lambda: sorted(row[:4] for row in ui.rows("#lock-order-table")))
        cycles = sorted(" → ".join([*i["classes"], i["classes"][0]]) for i in order["inversions"])
        wait_until_equal(cycles, lambda: sorted(ui.page.locator("#inversions li strong").all_inner_texts()))
        assert_boxes_do_not_overlap(ui, "#lock-order-svg")


@check
def deadlocks_equal_api(env):
    for server, ui in open_both_pages(env, "#view=deadlocks"):
        deadlocks = [
            [item["revision"], item["victim"],
             [[e["waiter"]["claim_id"], e["lock"], e["blocker"]["claim_id"]] for e in item["edges"]]]
            for item in server.read("/v1/deadlocks?group=cycle&limit=20")["items"]
        ]
        assert deadlocks and deadlocks[0][1] == "right-a", deadlocks
        wait_until_equal(deadlocks, lambda: ui.page.eval_on_selector_all(".deadlock", READ_DEADLOCKS))


READ_DEADLOCKS = """
(items) => items.map((item) => [
  Number(item.querySelector('p data').value),
  item.querySelector('p [data-id]').dataset.id,
  [...item.querySelectorAll('tbody tr')].map((edge) => {
    const [waiter, blocker] = edge.querySelectorAll('td > div > [data-id]');
    return [waiter.dataset.id, edge.querySelector('.lock').textContent, blocker.dataset.id];
  }),
])
"""


@check
def sessions_equal_api(env):
    def sessions(server):
        names = ("identity", "session", "claims", "waiting", "delegations", "ttl_ms")
        return [[item[name] for name in names] for item in server.read("/v1/sessions")["items"]]

    for server, ui in open_both_pages(env, OPERATIONS):
        wait_until_equal(lambda: sessions(server), lambda: ui.rows("#sessions"))
        assert len(sessions(server)) == (3 if server is env.leader else 2), sessions(server)


@check
def lock_panel_equals_api(env):
    for server, ui in open_both_pages(env):
        for lock in (ui.prefix + name for name in STATIC_LOCKS):
            def api():
                return server.read(f"{lock_path(lock)}/why")

            def holders():
                return [[h["claim_id"], h["identity"], h["token"]] for h in api()["holders"]]

            def queue():
                return [[w["position"], w["claim_id"], w["identity"], w["why"]] for w in api()["queue"]]

            ui.select_lock(lock)
            entries = server.read(f"{lock_path(lock)}/history?limit=50")["items"]
            history = [[e["revision"], e["claim_id"], e["identity"]] for e in entries]
            assert queue() and history, f"{lock} has no queue or no history"
            wait_until_equal(api()["state"], lambda: ui.text("#lock-state"))
            wait_until_equal(holders, lambda: [[row[0], row[1], row[4]] for row in ui.rows("#lock-holders")])
            wait_until_equal(queue, lambda: [[*row[:3], row[6]] for row in ui.rows("#lock-queue")])
            wait_until_equal(history, lambda: [[row[0], row[2], row[3]] for row in ui.rows("#lock-history")])
        ui.select_lock(ui.prefix + NIGHTLY)
        # Markup in a value is shown as text.
        wait_until_equal(True, lambda: "“<i>2026</i>” host=batch-7" in ui.text("#lock-holders"))


@check
def url_contains_selected_lock(env):
    with open_page(env.browser, env.sidecar_1) as ui:
        ui.select_lock(SPECIAL_CHARACTERS)
        fragment = ui.fragment()
        ui.show("waits")
        ui.page.locator("#wait-graph-svg a", has_text=NIGHTLY).click()
        wait_until_equal(f"Lock {NIGHTLY}", lambda: ui.text("#lock-title"))
        ui.page.go_back()
        ui.page.go_back()
        wait_until_equal(f"Lock {SPECIAL_CHARACTERS}", lambda: ui.text("#lock-title"))
    with open_page(env.browser, env.sidecar_1, fragment) as ui:
        wait_until_equal(f"Lock {SPECIAL_CHARACTERS}", lambda: ui.text("#lock-title"))


@check
def search_suggests_locks(env):
    for _, ui in open_both_pages(env):
        ui.page.locator("#lock-name").fill(f"{ui.prefix}ledger/")
        wait_until_equal(
            [f"{ui.prefix}ledger/eu", f"{ui.prefix}ledger/us"],
            lambda: ui.page.eval_on_selector_all("#lock-suggestions option", "(all) => all.map((one) => one.value)"),
        )


@check
def page_works_with_keyboard_only(env):
    for _, ui in open_both_pages(env):
        press = ui.page.keyboard.press

        def focused():
            return ui.page.evaluate("document.activeElement.id || document.activeElement.className")

        def tab_to(element_id):
            for _ in range(60):
                press("Tab")
                if focused() == element_id:
                    outline = ui.page.evaluate("getComputedStyle(document.activeElement).outlineStyle")
                    assert outline != "none", f"{element_id} does not show that it has the focus"
                    return
            raise AssertionError(f"Tab does not reach {element_id}")

        press("Tab")
        assert focused() == "skip", focused()
        tab_to("lock-name")
        ui.page.keyboard.type(ui.prefix + NIGHTLY)
        press("Enter")
        wait_until_equal("lock-title", focused)
        tab_to("lock-break")
        press("Enter")
        wait_until_equal("break", focused)
        press("Enter")
        wait_until_equal("break-reason", focused)
        tab_to("break-force")
        press("Space")
        assert ui.page.locator("#break-warning").is_visible(), "the dialog does not warn about force"
        press("Escape")
        wait_until_equal("break", focused)
        press("Enter")
        tab_to("cancel")
        press("Enter")
        wait_until_equal(False, ui.page.locator("#break-dialog").is_visible)
        tab_to("tab-waits")
        press("Enter")
        wait_until_equal(True, ui.page.locator("#wait-graph").is_visible)
        # Links in a table keep the focus when the table is updated.
        ui.page.locator("#wait-graph-table").evaluate("(node) => { node.closest('details').open = true; }")
        ui.page.locator("#wait-graph-table a").first.focus()
        time.sleep(2.5)
        wait_until_equal("lock", focused)


@check
def forbidden_break_shows_error(env):
    before = env.sidecar_2.read(f"{lock_path(NIGHTLY)}/why")["holders"]
    with open_page(env.browser, env.sidecar_2) as ui:
        break_lock(ui, NIGHTLY)
        wait_until_equal(True, ui.page.locator("#break-dialog .error").is_visible)
        body = {"reason": "test", "force": False}
        status, problem = env.sidecar_2.call("POST", f"{lock_path(NIGHTLY)}/break", body)
        assert status == 403, status
        assert ui.text("#break-dialog .error") == f"{problem['title']}: {problem['detail']}"
    after = env.sidecar_2.read(f"{lock_path(NIGHTLY)}/why")["holders"]
    assert [h["token"] for h in before] == [h["token"] for h in after], "the lock was broken"


@check
def follower_links_to_leader(env):
    # Without TLS, so that the browser can reach the nodes themselves.
    with Cluster(env.cluster.binary, env.cluster.directory / "plaintext") as cluster:
        cluster.start()
        leader = cluster.wait_for_leader()
        with open_page(env.browser, cluster.others(leader)[0]) as ui:
            ui.select_lock(NIGHTLY)
            ui.page.locator("#lock-break").click()
            ui.page.locator("#break").click()
            link = ui.page.locator("#break-dialog .error a")
            wait_until_equal(f"{leader.url}/ui#lock=jobs%2Fnightly", lambda: link.get_attribute("href"))
            assert ui.page.locator("#break-dialog [type=submit]").is_disabled(), "the button would call the follower"


@check
def follower_behind_sidelock_ui_breaks_a_lock(env):
    hold(env.sidecar_2, "stuck-1", "stuck")
    with open_page(env.browser, env.follower, OPERATIONS) as ui:
        wait_until_equal(3, lambda: len(ui.rows("#cluster-nodes")))
        assert ui.page.locator("#cluster-nodes a").count() == 0, "the page links to nodes that would refuse the browser"
        break_lock(ui, f"{ui.prefix}stuck")
        wait_until_equal("broken", lambda: env.sidecar_2.read("/v1/claims/stuck-1").get("reason"))


@check
def break_passes_lock_to_next_claim(env):
    for server in (env.leader, env.sidecar_1):
        with open_page(env.browser, server) as ui:
            lock = ui.prefix + NIGHTLY
            holder = server.read(f"{lock_path(lock)}/why")["holders"][0]["claim_id"]
            with ui.page.expect_response("**/break") as response:
                break_lock(ui, lock)
            detail = response.value.json()["detail"]
            wait_until_equal(True, lambda: detail in ui.text("#break-result"))
            assert not ui.page.locator("#break-dialog").is_visible(), "the dialog is still open"
            ui.page.locator("#break-result a").click()
            wait_until_equal(True, lambda: [row[0] for row in ui.rows("#lock-holders")] not in ([], [holder]))
            entries = server.read(f"{lock_path(lock)}/history?limit=50")["items"]
            note = next(entry["note"] for entry in entries if entry["event"] == "break-asked")
            assert "test of the page" in note, note
            history = lambda: [(row[1], row[8]) for row in ui.rows("#lock-history")]
            wait_until_equal(True, lambda: ("break-asked", note) in history())


def break_lock(ui, lock):
    ui.select_lock(lock)
    ui.page.locator("#lock-break").click()
    ui.page.locator("#break").click()
    ui.page.locator("#break-reason").fill("test of the page")
    ui.page.locator("#break-dialog [type=submit]").click()


@check
def consent_is_given_and_denied(env):
    with open_page(env.browser, env.sidecar_1, OPERATIONS) as claimant, open_page(env.browser, env.sidecar_2, OPERATIONS) as validator:
        panel = validator.page.locator("#consents")
        assert not panel.is_visible(), "the panel is visible, although there is nothing to decide"
        for lock in CONSENT_LOCKS:
            wait(env.sidecar_1, claim_id_for(lock), lock, durable=True, metadata={"ticket": "<b>7</b>"})
        shown = [[lock, MACHINE_IDENTITY, "ticket: <b>7</b>", "0 of 1"] for lock in CONSENT_LOCKS]
        wait_until_equal(shown, lambda: [row[:4] for row in validator.rows("#consents")])
        assert validator.text("#tab-operations .count") == "2 to decide"
        assert not claimant.page.locator("#consents").is_visible(), "the claimant could decide about its own claims"

        approved, denied = CONSENT_LOCKS
        validator.page.get_by_role("button", name=f"Approve the claim for {approved}").click()
        assert approved in validator.text("#consent-dialog") and MACHINE_IDENTITY in validator.text("#consent-dialog")
        assert not validator.page.locator("#consent-reason").is_visible(), "an approval needs no reason"
        validator.page.locator("#consent-dialog [type=submit]").click()
        wait_until_equal([denied], lambda: [row[0] for row in validator.rows("#consents")])
        wait_until_equal("granted", lambda: env.sidecar_1.read(f"/v1/claims/{claim_id_for(approved)}")["state"])

        validator.page.get_by_role("button", name=f"Deny the claim for {denied}").click()
        validator.page.locator("#consent-reason").fill("no backup")
        validator.page.locator("#consent-dialog [type=submit]").click()
        wait_until_equal(False, panel.is_visible)
        claim = env.sidecar_1.read(f"/v1/claims/{claim_id_for(denied)}")
        assert (claim["state"], claim["reason"]) == ("cancelled", "consent-denied"), claim
    release(env.sidecar_1, claim_id_for(approved))


def claim_id_for(lock):
    return f"{lock.replace('/', '-')}-with-consent-of-others"


@contextlib.contextmanager
def replay_of_backup(node):
    """Backs up the cluster, and yields a server that replays the backup."""
    binary = node.command[0]
    with tempfile.TemporaryDirectory() as directory:
        backup = f"{directory}/backup"
        node.run("backup", "--out", backup)
        command = [binary, "replay", backup, "--http", "127.0.0.1:0"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server:
            try:
                yield Server("replay", command, None, http=re.search("http://([^/]+)/ui", read_line("the URL", server.stdout))[1])
            finally:
                server.kill()


@check
def replay_moves_to_revisions_and_events(env):
    with open_page(env.browser, env.leader) as ui:
        assert not ui.page.locator("#replay").is_visible(), "a node shows the bar of a replay"
    with replay_of_backup(env.leader) as server, open_page(env.browser, server) as ui:
        def revision():
            return server.read("/v1/replay")["current"]["revision"]

        def shown_revision():
            return int(ui.text("#replay-state").split(" ")[0].replace(",", ""))

        def holders():
            return [holder["claim_id"] for holder in server.read(f"{lock_path(NAME_PREFIX + NIGHTLY)}/why")["holders"]]

        ends = server.read("/v1/replay")
        assert not ui.page.locator("#replay-next").is_visible(), "no lock is selected"
        ui.page.locator("#replay-revision").focus()
        for key, end in (("Home", "first"), ("End", "last"), ("Home", "first")):
            ui.page.keyboard.press(key)
            wait_until_equal(ends[end]["revision"], revision)
            wait_until_equal(revision, shown_revision)
        ui.select_lock(NAME_PREFIX + NIGHTLY)
        assert not ui.page.locator("#lock-break").is_visible(), "nobody can change the past"
        ui.page.locator("#replay-next").click()
        wait_until_equal(["nightly-1"], holders)
        wait_until_equal(holders, lambda: [row[0] for row in ui.rows("#lock-holders")])
        ui.page.locator("#replay-next").click()
        wait_until_equal(1, lambda: len(ui.rows("#lock-queue")))
        ui.page.locator("#replay-previous").click()
        wait_until_equal(0, lambda: len(ui.rows("#lock-queue")))
        ui.show("operations")
        assert ui.page.locator(".danger:visible").count() == 0, "nobody can change the past"


@check
def text_has_enough_contrast(env):
    backgrounds = set()
    selectors = ("body", "#server", "#search label", "main a.lock", "#server-state", "#break", "nav a", "nav .count", ".muted", "th")
    for scheme in ("light", "dark"):
        with open_page(env.browser, env.sidecar_1, color_scheme=scheme) as ui:
            ui.select_lock(NIGHTLY)
            for selector in selectors:
                ratio = ui.page.locator(selector).first.evaluate(CONTRAST_RATIO)
                assert ratio >= 4.5, f"{selector} in {scheme}: contrast {ratio:.1f}"
            backgrounds.add(ui.page.evaluate("getComputedStyle(document.body).backgroundColor"))
    assert len(backgrounds) == 2, "light and dark mode look the same"


# The contrast ratio of WCAG 2 between the text and the background of an element.
CONTRAST_RATIO = """(node) => {
  const channels = (color) => color.match(/[\\d.]+/g).map(Number);
  const luminance = (color) => channels(color).slice(0, 3)
    .map((channel) => channel / 255)
    .map((channel) => (channel <= 0.04045 ? channel / 12.92 : ((channel + 0.055) / 1.055) ** 2.4))
    .reduce((sum, channel, index) => sum + channel * [0.2126, 0.7152, 0.0722][index], 0);
  let background = node;
  while (channels(getComputedStyle(background).backgroundColor)[3] === 0) background = background.parentElement;
  const [dark, light] = [getComputedStyle(node).color, getComputedStyle(background).backgroundColor]
    .map(luminance).sort((a, b) => a - b);
  return (light + 0.05) / (dark + 0.05);
}"""


@check
def page_fits_all_screen_widths(env):
    for width in (360, 768, 1440, 2560):
        with open_page(env.browser, env.sidecar_1) as ui:
            ui.page.set_viewport_size({"width": width, "height": 800})
            ui.select_lock(SPECIAL_CHARACTERS)
            excess = ui.page.evaluate("document.documentElement.scrollWidth - innerWidth")
            assert excess <= 0, f"at {width} px, the page is {excess} px too wide"


@check
def pause_stops_updates(env):
    with open_page(env.browser, env.sidecar_1, OPERATIONS) as ui:
        ui.page.locator("#pause").click()
        wait_until_equal("paused", lambda: ui.text("#connection"))
        before = ui.text("#sidecar")
        time.sleep(2.5)
        assert ui.text("#sidecar") == before, "the page still updates"
        ui.page.locator("#pause").click()
        wait_until_equal(True, lambda: ui.text("#sidecar") != before)


@disruptive_check
def lost_quorum_is_shown(env):
    def state():
        mode = env.sidecar_1.read("/v1/mode")
        return f"mode: {mode['mode']}" + (f" ({mode['reason']})" if "reason" in mode else "")

    def assert_outage_is_shown(page, title):
        wait_until_equal(True, lambda: page.page.locator("#outage").is_visible() and page.text("#outage").startswith(title))
        assert "Holders may work until their safe deadline" in page.text("#outage"), page.text("#outage")
        assert page.page.locator("#connection").get_attribute("data-level") != "good"
        wait_until_equal(True, lambda: "No quorum has confirmed" in page.text("#timeline-gaps"))

    other_nodes = env.cluster.others(env.follower)
    hold(env.sidecar_1, "holder-during-the-outage", "outage", durable=True)
    with (open_page(env.browser, env.sidecar_1, "#prefix=outage", server_stops=True) as ui,
          open_page(env.browser, env.follower, server_stops=True) as node_ui):
        ui.page.locator(".track .bar.hold").wait_for()
        assert not ui.page.locator("#outage").is_visible()
        try:
            for node in other_nodes:
                node.signal(signal.SIGSTOP)
            wait_for("read-only mode", lambda: state().startswith("mode: read-only"))
            wait_until_equal(state, lambda: ui.text("#server-state"))
            assert_outage_is_shown(ui, "This sidecar is read-only")
            assert_outage_is_shown(node_ui, "This node knows no leader")
            wait_until_equal(True, lambda: ui.page.evaluate(ENDS_BEFORE_THE_GAP))
        finally:
            for node in other_nodes:
                node.signal(signal.SIGCONT)
        wait_for("a quorum", lambda: state() == "mode: normal")
        wait_until_equal("mode: normal", lambda: ui.text("#server-state"))
        for page in (ui, node_ui):
            wait_until_equal(False, page.page.locator("#outage").is_visible)
    release(env.sidecar_1, "holder-during-the-outage")


ENDS_BEFORE_THE_GAP = """() => {
  const [bar, gap] = ['.bar.hold', '.gap'].map((shape) => [...document.querySelectorAll(`.track ${shape}`)].at(-1)?.getBBox());
  return gap?.width > 20 && bar?.x + bar?.width < gap.x + gap.width / 2;
}"""


@disruptive_check
def lost_connection_is_shown_and_restored(env):
    sidecar = env.cluster.sidecars[1]
    with open_page(env.browser, env.sidecar_2, server_stops=True) as ui:
        sidecar.kill()
        wait_until_equal("disconnected", lambda: ui.text("#connection"))
        wait_until_equal(True, ui.page.locator("#banner-text").is_visible)
        wait_until_equal(True, lambda: "old" in ui.text("#banner-age"))
        sidecar.start()
        wait_for("the sidecar", lambda: env.sidecar_2.get("/v1/mode"))
        wait_until_equal("live", lambda: ui.text("#connection"))
        wait_until_equal(False, ui.page.locator("#banner-text").is_visible)


@disruptive_check
def drain_needs_confirmation(env):
    with open_page(env.browser, env.leader, OPERATIONS) as ui:
        assert not ui.page.locator("#drain").is_visible(), "a node cannot be drained, but shows the button"
    with open_page(env.browser, env.sidecar_1, OPERATIONS, server_stops=True) as ui:
        ui.page.locator("#drain").click()
        ui.page.locator("#drain-dialog .cancel").click()
        assert env.sidecar_1.read("/v1/mode").get("reason") != "draining", "Cancel started the drain"
        ui.page.locator("#drain").click()
        ui.page.locator("#drain-dialog [type=submit]").click()
        wait_until_equal(True, lambda: ui.text("#banner-text").startswith("Draining"))
        mode = env.sidecar_1.get("/v1/mode")
        assert not mode or mode["reason"] == "draining", mode
