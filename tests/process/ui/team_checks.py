"""A team sees its own locks in every panel, and an operator sees those of all teams."""

import contextlib
import re

from browser import PANELS_OF_VIEW, VIEWS, open_page, wait_until_equal
from checks import check
from pykit.production import OPEN_RULES, OTHER_TEAM, ProductionCluster
from timeline_checks import ALL, lanes
from workload import NIGHTLY, SECRET, create_claims_of_other_team, create_deadlock, create_lock_order_inversion, create_static_claims, hold

PANELS = ("held-locks", "sessions", "deadlocks", "lock-order", "contention", "wait-graph")
# The page parses each event and each response with one of these two functions.
RECORD_RESPONSES = """
window.responses = [];
const parse = JSON.parse;
JSON.parse = (text) => { window.responses.push(text); return parse(text); };
Response.prototype.json = async function () { return JSON.parse(await this.text()); };
"""


@contextlib.contextmanager
def small_cluster(env, name, **options):
    """One node, which has started, with the certificates of the main cluster."""
    with ProductionCluster(env.cluster.binary, env.cluster.directory / name, env.cluster.credentials, size=1, **options) as cluster:
        cluster.start()
        cluster.nodes[1].wait_for_table_version()
        yield cluster


def wait_for_panels(ui, texts):
    ui.show("locks")
    ui.page.locator("#held-limit").select_option("100")
    ui.page.locator("#contention-window").select_option("1h")
    for view in VIEWS:
        ui.show(view)
        for panel in texts.keys() & PANELS_OF_VIEW[view]:
            wait_until_equal(True, lambda panel=panel: texts[panel] in ui.page.locator(f"#{panel}").text_content())
        wait_until_equal([], ui.page.locator(".status-line:visible").all_inner_texts)


def assert_only_own_team_is_shown(env, sidecar):
    with open_page(env.browser, sidecar, ALL, script=RECORD_RESPONSES) as ui:
        wait_for_panels(ui, {"timeline": "ledger/eu", "held-locks": "ledger/eu", "sessions": sidecar.name, "deadlocks": "dead/a",
                             "lock-order": "shop/stock", "contention": "ledger/eu", "wait-graph": "ledger/eu"})
        overview = ui.page.content()
        ui.show("locks")
        ui.page.locator("#held-search").fill(SECRET)
        wait_until_equal("0 matching locks", lambda: ui.text("#held-count"))
        ui.select_lock(NIGHTLY)
        wait_until_equal(True, lambda: "nightly-1" in ui.text("#lock-history"))
        responses = "\n".join(ui.page.evaluate("window.responses"))
        assert all(f'"{field}"' in responses for field in ("unix_ms", "holder_count", "log_index", "why")), "responses are not recorded"
        for text in (overview, ui.page.content(), responses):
            found = re.search(f"{SECRET}|{OTHER_TEAM}|vault", text)
            assert not found, text[max(0, found.start() - 300):found.end() + 100]


@check
def team_sees_its_own_locks_in_all_panels_and_no_others(env):
    for sidecar in (env.sidecar_1, env.sidecar_2):
        assert_only_own_team_is_shown(env, sidecar)


@check
def name_prefix_alone_keeps_teams_apart(env):
    with small_cluster(env, "open-rules", rules=OPEN_RULES) as cluster:
        own = cluster.add_pod("till"), cluster.add_pod("cart")
        other = cluster.add_pod("vault", "--no-delegations", team=OTHER_TEAM)
        cluster.start()
        create_claims_of_other_team(other, cluster.nodes[1])
        for create in (create_static_claims, create_deadlock, create_lock_order_inversion):
            create(*own)
        assert_only_own_team_is_shown(env, own[0])


@check
def operator_and_other_team_see_that_team(env):
    for server in (env.leader, env.other_team):
        with open_page(env.browser, server, ALL) as ui:
            wait_for_panels(ui, dict.fromkeys((*PANELS, "timeline"), SECRET) | {"sessions": "vault"})
            assert bool(re.search("ledger/eu|demo-sidecar", ui.page.content())) == (server is env.leader)


@check
def panels_name_the_right_that_they_lack(env):
    with small_cluster(env, "rights") as cluster:
        without_prefix = cluster.add_sidecar("machine")
        without_rights = cluster.add_pod("guest", team="guests")
        without_rights.start()
        cluster.start()
        hold(without_prefix, "c-1", "shop/1", wait_ms=30_000)
        with open_page(env.browser, without_rights, "#view=locks") as ui:
            for panel in PANELS:
                wait_until_equal(True, lambda panel=panel: "needs the right to read locks" in ui.text(f"#{panel}"))
            ui.show("deadlocks")
            assert "No recent deadlocks" not in ui.text("#deadlocks")
        with open_page(env.browser, without_prefix) as ui:
            wait_for_panels(ui, {"held-locks": "shop/1", "sessions": "shop/machine"})
            ui.show("waits")
            wait_until_equal(["shop/1"], lambda: list(lanes(ui)))
            ui.select_lock("bank/1")
            _, problem = without_prefix.call("GET", "/v1/history?prefix=bank/1")
            assert problem["code"] == "forbidden", problem
            wait_until_equal(f"{problem['title']}: {problem['detail']}.", lambda: ui.text("#timeline-status"))
            wait_until_equal(False, ui.page.locator("#lock-holders").is_visible)
