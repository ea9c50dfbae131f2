"""Checks of the navigation, and of what the views tell about services, elections and a long history."""

import re
import uuid

from browser import PANELS_OF_VIEW, VIEWS, open_page, wait_until_equal
from checks import check
from incident import ORDER, RedisLock
from pykit import lock_path, wait_for
from pykit.production import NAME_PREFIX
from team_checks import small_cluster
from timeline_checks import ALL, click_bar, lanes, ranking, show_quiet_locks, url_state
from workload import NIGHTLY, SPECIAL_CHARACTERS, claim, hold, release, wait


def assert_view(ui, view):
    wait_until_equal(PANELS_OF_VIEW[view], lambda: ui.page.locator("section:visible").evaluate_all("(all) => all.map(({id}) => id)"))
    assert ui.page.locator("nav [aria-current=page]:visible").get_attribute("id") == f"tab-{view}"
    assert ui.page.locator(".danger:visible").count() == (2 if view == "operations" else 0)


@check
def tabs_and_links_select_one_view(env):
    with open_page(env.browser, env.sidecar_1, f"{ALL}&prefix=ledger%2F") as ui:
        for view in VIEWS:
            ui.show(view)
            assert_view(ui, view)
        ui.page.reload()
        assert_view(ui, "operations")
        ui.page.go_back()
        assert_view(ui, "deadlocks")
        ui.show("waits")
        ui.page.locator(".lock-group a", has_text="ledger/eu").click()
        assert_view(ui, "lock")
        ui.show("waits")
        assert url_state(ui) == {"last": "1h", "prefix": "ledger/"}, url_state(ui)
        for fragment, view in (("#lock=jobs%2Fnightly&last=15m", "lock"), ("#view=<b>", "waits"), ("#view=locks", "locks"),
                               ("#view=lock", "waits"), ("#view=locks&lock=pool", "lock"), ("#lock=%", "waits")):
            ui.page.goto(f"{ui.origin}/ui{fragment}")
            assert_view(ui, view)


@check
def view_reads_its_data_only_when_it_is_shown(env):
    with open_page(env.browser, env.sidecar_1, "#view=operations") as ui:
        first = ui.text("#sidecar")
        wait_until_equal(True, lambda: ui.text("#sidecar") != first)
        assert not [url for url in ui.requests if "/v1/" in url and "limit=1&consistency=cached" not in url], ui.requests
        ui.page.locator("#pause").click()
        ui.show("locks")
        wait_until_equal(True, lambda: NIGHTLY in ui.text("#held-locks") and NIGHTLY in ui.text("#contention-table"))


@check
def view_of_locks_has_two_tables_and_reads_no_history(env):
    with open_page(env.browser, env.sidecar_1, "#view=locks&last=1h&prefix=ledger") as ui:
        wait_until_equal(["Held locks", "Most contended locks"], ui.page.locator("table:visible caption").all_text_contents)
        assert ui.page.locator("main svg:visible").count() == 0
        assert not [url for url in ui.requests if "/v1/history" in url], ui.requests


@check
def search_for_a_free_name_links_to_the_prefix(env):
    with open_page(env.browser, env.sidecar_1) as ui:
        for prefix, locks in (("ledger", ["ledger/eu", "ledger/us"]), (SPECIAL_CHARACTERS[:-1], [SPECIAL_CHARACTERS])):
            ui.select_lock(prefix)
            ui.page.locator("#lock-prefix a", has_text=prefix).click()
            wait_until_equal(locks, lambda: sorted(lanes(ui)))
        ui.select_lock("ledger/eu")
        ui.page.locator("#lock-holders tbody tr").wait_for()
        assert not ui.page.locator("#lock-prefix").is_visible()


@check
def inversion_shows_the_rarer_order(env):
    def take(times, service, *locks):
        for _ in range(times):
            ids = [hold(env.sidecar_1, uuid.uuid4().hex, lock, owner=service, durable=True)["claim_id"] for lock in locks]
            release(env.sidecar_1, *ids)

    def assert_shown(pattern):
        wait_for(pattern, lambda: ui.text("#inversions"), lambda text: re.search(pattern, text))

    # The usual order closes the cycle.
    take(1, "refund", "seats/1", "fares/1")
    take(3, "booking", "fares/1", "seats/1")
    with open_page(env.browser, env.sidecar_1, "#view=deadlocks") as ui:
        assert_shown(r"rarer order is shop/seats → shop/fares \(1 time, against 3\)\. Example: refund .* took fares/1")
        take(3, "refund", "seats/1", "fares/1")
        assert_shown(r"rarer order is shop/fares → shop/seats \(3 times, against 4\)\. Example: booking .* took seats/1")


@check
def the_page_shows_a_delegation_and_does_not_take_it_back(env):
    def hold_under_a_delegation():
        granted = hold(sidecar, uuid.uuid4().hex, "inner", app={"service": "slow"}, wait_ms=30_000)
        return granted["claim_id"] if granted.get("local") else release(sidecar, granted["claim_id"])

    def is_delegated():
        return incident.fleet.first_node.read(f"{lock_path(NAME_PREFIX + 'inner')}?consistency=cached")["holders"][0]["delegated"]

    # Nobody waits, because the sidecar would return the delegation by itself after a long hold with waiters.
    incident = env.incident()
    sidecar = incident.b
    with open_page(env.browser, sidecar, ALL) as ui:
        wait_until_equal(True, lambda: ORDER in lanes(ui))
        show_quiet_locks(ui)
        holder = wait_for("a delegation", hold_under_a_delegation)
        wait_until_equal({"pod-b": ["counted"], "slow": ["hold"]}, lambda: lanes(ui).get("inner"))
        ui.page.locator("#lock-name").fill("inn")
        ui.show("locks")
        ui.page.locator("#held-search").fill("inner")
        wait_until_equal(True, lambda: "granted by its pod" in ui.text("#held-locks"))
    with open_page(env.browser, sidecar, "#lock=inner") as ui:
        wait_until_equal(True, lambda: "granted by its pod" in ui.text("#lock-holders") and "granted" in ui.text("#lock-history-table"))
        wait_until_equal({"pod-b": ["counted"], "slow": ["hold"]}, lambda: lanes(ui).get("inner"))
        assert "quorum" not in ui.text("#lock"), ui.text("#lock")
    assert is_delegated()
    # A linearizable read does take it back.
    sidecar.read("/v1/locks/inner/why")
    wait_until_equal(False, is_delegated)
    release(sidecar, holder)


@check
def blame_is_ranked_by_service(env):
    holders = [(sidecar, {"service": "checkout", "pid": pid, "thread": f"Thread-{pid}"})
               for pid, sidecar in enumerate((env.sidecar_1, env.sidecar_2) * 2, 1)] + [(env.sidecar_1, {"program": "<i>report.py"})]
    for number, (sidecar, app) in enumerate(holders):
        hold(sidecar, f"ranked-holder-number-{number}-of-five", "ranked", limit=5, app=app, owner=f"job-{number}", durable=number == 0)
    wait(env.sidecar_2, "ranked-waiter", "ranked", limit=5)
    with open_page(env.browser, env.sidecar_1, "#prefix=ranked") as ui:
        wait_until_equal([["checkout", "ranked, on 2 sidecars"], ["<i>report.py", "ranked"]], lambda: [row[::2] for row in ranking(ui)])
        wait_until_equal(4, lambda: round((rows := ranking(ui))[0][1] / rows[1][1], 1))
    release(env.sidecar_2, "ranked-waiter")
    for number, (sidecar, _) in enumerate(holders):
        release(sidecar, f"ranked-holder-number-{number}-of-five")


@check
def names_replace_ids_until_ids_are_wanted(env):
    incident = env.incident()
    holder = incident.claim({"service": "mail"}, "named").take()
    waiters = [incident.queue(app, "named") for app in ({}, {"program": "send.py"})]
    with open_page(env.browser, incident.a, ALL) as ui:
        def assert_no_ids(selector, text):
            wait_until_equal(True, lambda: text in ui.text(selector))
            ui.page.eval_on_selector_all("details", "(all) => all.forEach((one) => { one.open = true; })")
            # Other checks choose owners such as `owner-85baa937`, and the page shows what an app has chosen.
            assert not (ids := re.findall(".*[0-9a-f]{7}.*", re.sub(r"owner-\w{8}", "", ui.text("main")))), ids

        click_bar(ui, ORDER, "checkout", "wait")
        assert_no_ids("#wait-graph", "send.py")
        for view, text in (("locks", "mail"), ("deadlocks", "billing · month-end was refused")):
            ui.show(view)
            assert_no_ids("main", text)
        for lock, text in ((ORDER, "shipping"), ("named", "send.py")):
            ui.select_lock(lock)
            assert_no_ids("#lock-history", text)
        assert "by mail on pod-b for" in ui.text("#lock-summary"), ui.text("#lock-summary")
        ui.page.locator("#show-ids").check()
        record = incident.a.read("/v1/locks/named/history")["items"][-1]
        assert record["claim_id"] in ui.text("#lock-holders") and record["trace_id"] in ui.text("#lock-history")
    for it in (*waiters, holder):
        it.release()


@check
def standby_is_not_contention(env):
    def compete(lock, service, **fields):
        hold(one, holder := uuid.uuid4().hex, lock, app={"service": service}, wait_ms=30_000, **fields)
        wait(two, uuid.uuid4().hex, lock, app={"service": service}, **fields)
        return holder

    def links(selector):
        return sorted(ui.page.locator(f"{selector} a").all_text_contents())

    with small_cluster(env, "elections") as cluster:
        one, two = cluster.add_pod("one"), cluster.add_pod("two")
        cluster.start()
        candidate = {"Prefer": "candidate"}
        compete("mail", "mail", headers=candidate)
        claim(two, "poll", (409,), candidate, lock="mail")
        leader = compete("scheduler", "scheduler", headers=candidate)
        compete("primary", "database", headers=candidate, durable=True)
        hold(one, "local-leader", "local", headers=candidate)
        wait(one, "local-standby", "local", headers=candidate)
        # Neither a name, a value nor a candidate nearby makes a claim a standby.
        compete("leader/plain", "leader/plain")
        compete("valued", "valued", value="v")
        compete("mixed", "mixed", headers=candidate)
        wait(two, "intruder", "mixed", app={"service": "other"})
        elections, contended = ["local", "mail", "mixed", "primary", "scheduler"], ["leader/plain", "mixed", "valued"]
        with open_page(env.browser, one) as ui:
            wait_until_equal(elections, lambda: links("#wait-graph-elections"))
            wait_until_equal(contended, lambda: sorted(row[0] for row in ranking(ui)))
            assert links("#wait-graph-table") == contended and sorted(list(lanes(ui))[:3]) == contended, lanes(ui)
            ui.page.locator("[data-key=scheduler] .bar.standby").wait_for()
            release(one, leader)
            wait_until_equal(2, ui.page.locator("[data-key=scheduler] .bar.hold").count)
            assert sorted(row[0] for row in ranking(ui)) == contended, ranking(ui)
            ui.show("locks")
            wait_until_equal(contended, lambda: links("#contention-table"))
            wait_until_equal(3, lambda: ui.text("#held-table").count("1 on standby"))


@check
def redis_key_is_not_an_election(env):
    incident = env.incident()
    key = RedisLock(incident.a, "invoices", owner="printer").take()
    [holder] = incident.a.read("/v1/locks/invoices")["holders"]
    assert holder["value"] and holder["app"]["service"] == "printer", holder
    claims = [key, incident.queue(holder["app"], "invoices")]
    with open_page(env.browser, incident.a, "#prefix=invoices") as ui:
        wait_until_equal([["printer", "invoices"]], lambda: [row[::2] for row in ranking(ui)])
        assert "invoices" not in ui.page.locator("#wait-graph-elections a").all_text_contents()
    for it in reversed(claims):
        it.release()


@check
def lock_never_denies_its_history(env):
    """The responses are those of a node that finds nothing among its newest records, after an outage."""
    hold(env.sidecar_1, "last-night", "report", owner="nightly-job")
    release(env.sidecar_1, "last-night")
    path = lock_path("report")
    wait_until_equal("free", lambda: env.sidecar_1.read(path)["state"])
    why = env.sidecar_1.read(f"{path}/why")
    cursor = str(why["history"][0]["revision"] + 1)
    first_page = {"status": 503, "json": {"title": "No quorum"}}
    with open_page(env.browser, env.sidecar_1, server_stops=True) as ui:
        ui.page.route(f"**{path}/why?*", lambda route: route.fulfill(json=why | {"history": [], "why": "free, without history; nobody waits"}))
        ui.page.route(re.compile(rf"{path}/history\?limit=\d+&consistency=cached$"), lambda route: route.fulfill(**first_page))
        ui.select_lock("report")
        wait_until_equal("No quorum", lambda: ui.text("#lock-history .status-line"))
        assert not re.search("(?i)(no|without) history", ui.text("main")), ui.text("main")
        first_page = {"json": {"items": [], "next_cursor": cursor}}
        wait_until_equal(["ended: released", "granted"], lambda: [row[1] for row in ui.rows("#lock-history")])
        assert "nightly-job" in ui.text("#lock-history") and ui.text("#lock-history-remark") == ""
        first_page = {"json": {"items": [], "dropped_up_to": 7}}
        wait_until_equal(True, lambda: "may have been dropped" in ui.text("#lock-history-remark"))
        ui.select_lock("never-used")
        wait_until_equal("No history is recorded for this lock.", lambda: ui.text("#lock-history-remark"))
