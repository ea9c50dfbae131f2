"""The page never says that nothing happened where it does not know: under delegations, after dropped records, after a failover."""

import contextlib
import datetime
import re
import time
import uuid

from browser import open_page, wait_until_equal
from checks import check
from pykit import Cluster, wait_for
from timeline_checks import click_bar, lanes, ranking, show_prefix
from workload import hold, release, wait

DENIALS = re.compile("(?i)nobody|no claim is blocked|no claim had to wait")
GAP_REVISION = 5_000
HISTORY_RECORDS = 200
LONG_MS = 1_500  # the history keeps waits and holds of 1 s or more longest


def headings(ui):
    return dict(ui.page.eval_on_selector_all(
        ".lock-group", "(all) => all.map((group) => [group.dataset.key, group.querySelector('p small').textContent])"))


def assert_no_denial(ui):
    assert not DENIALS.search(text := ui.text("main")), text


@contextlib.contextmanager
def lone_sidecar(env, name, *node_flags):
    with Cluster(env.cluster.binary, env.cluster.directory / name, size=1, sidecars=1, flags=node_flags) as cluster:
        cluster.start()
        cluster.nodes[1].wait_for_table_version()
        yield cluster.sidecars[0]


def use_once(sidecar, lock):
    """Returns whether the sidecar has granted the lock by itself."""
    granted = hold(sidecar, uuid.uuid4().hex, lock, wait_ms=30_000)
    release(sidecar, granted["claim_id"])
    return granted.get("local")


def show_made_up_history(ui, prefix, records, gap_seconds_ago=None, locks=()):
    """`records` are (seconds ago, lock, service, event, further fields). All of them are older than the gap."""
    now = datetime.datetime.now(datetime.UTC)

    def item(revision, ago, lock, service, event, fields):
        return {"revision": revision, "log_index": revision, "time": (now - datetime.timedelta(seconds=ago)).isoformat(), "event": event,
                "locks": [{"name": lock}], **made_up_claim(service), **fields}

    page = {"items": [item(revision, *record) for revision, record in enumerate(records, 2)]}
    if gap_seconds_ago is not None:
        page["dropped_up_to"] = GAP_REVISION
        after_gap = {"items": [item(GAP_REVISION + 1, gap_seconds_ago, "other", "other", "granted", {})]}
        ui.page.route(re.compile(f"history.*after_revision={GAP_REVISION}$"), lambda route: route.fulfill(json=after_gap))
    ui.page.route(re.compile(f"source=table.*prefix={prefix}"), lambda route: route.fulfill(json=page))
    ui.page.route(re.compile(f"/v1/locks.*limit=1000&prefix={prefix}"), lambda route: route.fulfill(json={"items": list(locks)}))
    show_prefix(ui, prefix)


def made_up_claim(service):
    return {"claim_id": service, "owner": service, "identity": "pod", "app": {"service": service}}


@check
def timeline_denies_waits_only_where_it_knows(env):
    quiet = (30, "known", "mail", "ended", {"cause": "released", "held_ms": 2_000})
    with lone_sidecar(env, "denials") as sidecar, open_page(env.browser, sidecar) as ui:
        show_made_up_history(ui, "known", [quiet])
        wait_until_equal({"known": "nobody waited"}, lambda: headings(ui))
        assert ui.text("#timeline-blameless") == "Nobody." and ui.page.locator(".track .gap").count() == 0

        show_made_up_history(ui, "delegated", [(30, "delegated", "mail", "ended", {"held_ms": 9_000, "unlisted_grants": 40})])
        wait_until_equal({"delegated": "delegated: waits within its sidecar may be missing"}, lambda: headings(ui))
        click_bar(ui, "delegated", "pod", "counted")
        assert ui.page.locator("#timeline-details").is_visible()
        assert_no_denial(ui)

        ui.page.locator("#timeline-now").click()
        show_made_up_history(ui, "dropped", [(30, "dropped", *quiet[2:])], gap_seconds_ago=10)
        wait_until_equal({"dropped": "no wait recorded"}, lambda: headings(ui))
        assert re.fullmatch("Records before .+ UTC may be incomplete.", ui.text("#timeline-gaps"))
        assert ui.page.locator(".track .gap").count() == 1
        assert_no_denial(ui)


@check
def claims_are_drawn_and_ranked_from_their_end_records(env):
    records = [
        (60, "old", "shipping", "left", {"cause": "cancelled", "waited_ms": 2_000}),
        (58, "old", "billing", "ended", {"cause": "released", "waited_ms": 3, "held_ms": 10_000}),
        (51, "old", "checkout", "ended", {"cause": "released", "waited_ms": 4_000, "held_ms": 7_000}),
    ]
    with open_page(env.browser, env.sidecar_1) as ui:
        show_made_up_history(ui, "old", records, gap_seconds_ago=10)
        wait_until_equal({"old": {"billing": ["hold"], "checkout": ["hold", "wait"], "shipping": ["timeout", "wait"]}}, lambda: lanes(ui))
        assert ranking(ui) == [["billing", 6_000, "old"]], ranking(ui)
        assert headings(ui) == {"old": "6.0 s of waiting"}, headings(ui)
        click_bar(ui, "old", "checkout", "wait")
        rows = [row[:3] for row in ui.rows("#timeline-details")]
        assert rows == [["Waiter", "checkout", 4_000], ["Blocked by", "billing", 4_000]], rows


@check
def wait_whose_end_was_recorded_late_keeps_its_place(env):
    records = [
        (70, "late", "shipping", "queued", {}),  # its sidecar restarts, and measures only the rest
        (60, "late", "billing", "granted", {}),
        (59, "late", "checkout", "queued", {}),
        (57, "late", "billing", "ended", {"cause": "released"}),
        (57, "late", "reports", "granted", {}),
        (53, "late", "checkout", "left", {"cause": "cancelled", "waited_ms": 3_000}),
        (52, "late", "shipping", "left", {"cause": "cancelled", "waited_ms": 4_000}),
        (50, "late", "reports", "ended", {"cause": "released"}),
    ]
    with open_page(env.browser, env.sidecar_1) as ui:
        show_made_up_history(ui, "late", records)
        wait_until_equal([["reports", 5_000, "late"], ["billing", 2_000, "late"]], lambda: ranking(ui))


@check
def claim_without_a_start_counts_only_known_time(env):
    state = {"name": "stuck", "holders": [made_up_claim("refunds")], "holder_count": 1, "queue": [made_up_claim("checkout")], "queue_length": 1}
    with open_page(env.browser, env.sidecar_1) as ui:
        began = time.monotonic()
        show_made_up_history(ui, "stuck", [], gap_seconds_ago=10, locks=[state])
        wait_until_equal(["refunds"], lambda: [row[0] for row in ranking(ui)])
        wait_until_equal(True, lambda: ranking(ui)[0][1] >= 10_000)
        assert ranking(ui)[0][1] <= (10 + time.monotonic() - began) * 1_000 + 100, ranking(ui)
        assert ui.text("#timeline-ranking data").startswith("at least ") and headings(ui)["stuck"].startswith("at least ")
        click_bar(ui, "stuck", "checkout", "wait")
        assert ui.text("#timeline-sentence").startswith("checkout has waited at least "), ui.text("#timeline-sentence")


@check
def page_names_an_incident_after_much_quiet_traffic(env):
    with lone_sidecar(env, "quiet-traffic", f"--history-records={HISTORY_RECORDS}") as sidecar:
        began = time.monotonic()
        for service, lock in (("billing", "orders/42"), ("refunds", "orders/43")):
            hold(sidecar, service, lock, app={"service": service}, wait_ms=30_000)
            wait(sidecar, f"after-{service}", lock, app={"service": "checkout"})
        wait_for("long waits", lambda: sum(it["wait_max_ms"] > LONG_MS for it in sidecar.read("/v1/contention?scope=cluster")["items"]) == 2)
        release(sidecar, "billing")
        wait_until_equal("granted", lambda: sidecar.read("/v1/claims/after-billing")["state"])
        release(sidecar, "after-billing")
        for number in range(HISTORY_RECORDS):
            use_once(sidecar, f"orders/{1_000 + number}")
        with open_page(env.browser, sidecar) as ui:
            wait_until_equal(True, lambda: "refunds" in [row[0] for row in ranking(ui)])
            assert all(ms <= (time.monotonic() - began) * 1_000 for _, ms, _ in ranking(ui)), ranking(ui)
            assert "incomplete" in ui.text("#timeline-gaps")
            assert {name: ms for name, ms, _ in ranking(ui)}.get("billing", 0) >= 1_000, ranking(ui)


@check
def page_shows_a_hung_holder_of_a_delegated_lock(env):
    def hold_under_a_delegation():
        granted = hold(sidecar, uuid.uuid4().hex, "hung", app={"service": "billing"}, wait_ms=30_000)
        return granted["claim_id"] if granted.get("local") else release(sidecar, granted["claim_id"])

    with lone_sidecar(env, "hung-holder") as sidecar, open_page(env.browser, sidecar) as ui:
        wait_for("a delegation", lambda: use_once(sidecar, "hung"))
        wait_for("a local grant", hold_under_a_delegation)
        for number in range(5):
            wait(sidecar, f"behind-{number}", "hung", app={"service": "checkout"})
        wait_until_equal(True, lambda: "hung" in lanes(ui))
        wait_until_equal("billing", lambda: next((row[0] for row in ranking(ui)), None))
        assert_no_denial(ui)
        ui.show("locks")
        wait_until_equal([["hung", 5, "billing"]], lambda: [[*row[:2], row[-1]] for row in ui.rows("#contention")])


@check
def queue_within_a_sidecar_is_shown_with_its_length(env):
    claim = made_up_claim("mail") | {"delegated": True}
    state = {"name": "busy", "holders": [claim], "holder_count": 1, "queue": [], "queue_length": 0}
    with lone_sidecar(env, "local-queue") as sidecar, open_page(env.browser, sidecar) as ui:
        show_made_up_history(ui, "busy", [(30, "busy", "mail", "granted", {"delegated": True})], locks=[state])
        ui.replace_fields(contention=sidecar.read("/v1/contention?scope=cluster") | {"items": [{"lock": "busy", "waiters": 7}]})
        wait_until_equal({"busy": "7 waiting now"}, lambda: headings(ui))
        assert ui.text("#wait-graph-unlisted").endswith("busy (7 waiting)"), ui.text("#wait-graph")
        assert not ui.page.locator("#wait-graph-empty").is_visible()
        assert_no_denial(ui)


@check
def contention_names_its_time_and_the_blocker(env):
    with lone_sidecar(env, "covered") as sidecar, open_page(env.browser, sidecar, "#view=locks") as ui:
        def receive(**fields):
            ui.replace_fields(contention={name: value for name, value in (empty | fields).items() if value is not None})

        empty = sidecar.read("/v1/contention?scope=cluster&window=1m")
        receive(covers_ms=12_000)
        wait_until_equal("No wait is recorded for the last 12.0 s.", lambda: ui.text("#contention-table"))
        assert "cover only the last 12.0 s" in ui.text("#contention-coverage")
        receive(covers_ms=0)
        wait_until_equal(True, lambda: "unknown" in ui.text("#contention-coverage"))
        receive(covers_ms=None)
        wait_until_equal(False, ui.page.locator("#contention-coverage").is_visible)
        assert ui.text("#contention-table") == "No wait is recorded."
        receive(covers_ms=60_000, items=[{"lock": "a", "blocker": "<b>mail</b>"}, {"lock": "b"}])
        wait_until_equal(["<b>mail</b>", ""], lambda: [row[-1] for row in ui.rows("#contention")])
        assert not ui.page.locator("#contention-coverage").is_visible()
