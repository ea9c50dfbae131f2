"""Checks of the table of held locks."""

import concurrent.futures
import re

from browser import open_page, wait_until_equal
from checks import check, open_both_pages, replay_of_backup
from incident import DurableClaim, HttpClaim, RedisLock
from pykit import wait_for
from team_checks import small_cluster
from workload import POOL, SPECIAL_CHARACTERS, TTL_MS, hold, release, wait


def names(ui):
    return [row[0].removeprefix(ui.prefix) for row in ui.rows("#held-locks")]


def search(ui, text):
    ui.show("locks")
    ui.page.locator("#held-search").fill(text)


def sort_by(ui, header, order):
    ui.page.locator("#held-locks th button", has_text=header).click()
    wait_until_equal([header], ui.page.locator(f"#held-locks [aria-sort={order}]").all_inner_texts)


@check
def held_locks_are_sorted_and_searched(env):
    for server, ui in open_both_pages(env):
        assert_held_locks_equal_api(server, ui)


def assert_held_locks_equal_api(server, ui):
    def api_rows(query):
        items = server.read(f"/v1/held-locks?limit=10&{query}")["items"]
        return [[it["name"], it["holder"]["claim_id"], it["holder"]["identity"], it["mode"], it["waiters"]] for it in items]

    ui.show("locks")
    for header, sort, order in (("Lock", "name", "asc"), ("Lock", "name", "desc"), ("Waiters", "waiters", "desc"),
                                ("Sidecar", "holder", "asc")):
        sort_by(ui, header, f"{order}ending")
        wait_until_equal(lambda query=f"sort={sort}&order={order}": api_rows(query),
                         lambda: [[*row[:3], row[4], row[6]] for row in ui.rows("#held-locks")])
    sort_by(ui, "Held for", "descending")
    ages = [row[5] for row in ui.rows("#held-locks")]
    assert ages == sorted(ages, reverse=True) and ages[0] > 0, ages
    for text, found in (("transfer", ["ledger/eu"]), (SPECIAL_CHARACTERS[7:], [SPECIAL_CHARACTERS]), ("nothing", []), (POOL, [POOL])):
        search(ui, text)
        wait_until_equal(found, lambda: names(ui))
        assert ui.page.locator("#held-empty").is_visible() == (not found)
    assert re.search("pool-[12] and 1 more", ui.text("#held-locks")), ui.text("#held-locks")
    ui.page.locator("#held-locks a.lock").click()
    wait_until_equal(f"Lock {ui.prefix}{POOL}", lambda: ui.text("#lock-title"))


@check
def held_locks_follow_all_kinds_of_claims_in_a_fleet(env):
    incident = env.incident()
    claims = [kind(incident.b, f"kinds/{kind.__name__}{tag}").take() for kind in (HttpClaim, DurableClaim, RedisLock)
              for tag in ("", "{eu}")]
    with open_page(env.browser, incident.a) as ui:
        search(ui, "kinds/")
        wait_until_equal("6 matching locks", lambda: ui.text("#held-count"))
        wait_until_equal([], lambda: [it.lock for it in claims if it.body["owner"] not in ui.text("#held-locks")])
        for claim in claims:
            claim.release()
        wait_until_equal([], lambda: names(ui))


@check
def durable_lock_shows_when_it_expires(env):
    def leases(ui, table):
        texts = ui.page.locator(f"{table} [data-header=Lease]").all_text_contents()
        return sorted(re.sub(r"(2\d|30) min( \d+ s)?$", "half an hour", text) for text in texts)

    hold(env.sidecar_2, "pipeline-that-deploys-to-prod", "deploy/prod", durable=True, ttl_ms=1_800_000)
    hold(env.sidecar_2, "deploy-by-hand", "deploy/test")
    for _, ui in open_both_pages(env):
        search(ui, "deploy/")
        wait_until_equal(["", "durable, expires in half an hour"], lambda ui=ui: leases(ui, "#held-locks"))
        ui.select_lock(f"{ui.prefix}deploy/prod")
        wait_until_equal(["durable, expires in half an hour"], lambda ui=ui: leases(ui, "#lock-holders"))
        assert "(durable, expires in " in ui.text("#lock-summary"), ui.text("#lock-summary")
        ui.replace_fields(expires_in_ms=None)
        wait_until_equal(["durable"], lambda ui=ui: leases(ui, "#lock-holders"))
    release(env.sidecar_2, "pipeline-that-deploys-to-prod", "deploy-by-hand")


@check
def break_frees_a_durable_lock_only_with_force(env):
    hold(env.sidecar_2, "pipeline-that-has-crashed", "migration", durable=True)
    with open_page(env.browser, env.sidecar_1, "#view=operations&break=migration") as ui:
        for force, holders in ((False, 1), (True, 0)):
            ui.page.locator("#break").click()
            assert re.search("durable claim .* without force it keeps the lock until its lease ends", ui.text("#break-dialog"))
            ui.page.locator("#break-reason").fill("the pipeline is dead")
            ui.page.locator("#break-force").set_checked(force)
            ui.page.locator("#break-dialog [type=submit]").click()
            ui.page.locator("#break-dialog").wait_for(state="hidden")
            assert len(env.sidecar_1.read("/v1/locks/migration")["holders"]) == holders


@check
def held_locks_follow_a_replay(env):
    with replay_of_backup(env.leader) as replay, open_page(env.browser, replay) as ui:
        search(ui, "ledger/")
        for key, held in (("End", ["ledger/eu", "ledger/us"]), ("Home", [])):
            ui.page.locator("#replay-revision").press(key)
            wait_until_equal(held, lambda: sorted(names(ui)))


@check
def held_locks_stay_usable_with_100_000_locks(env):
    with small_cluster(env, "large") as cluster:
        sidecar = cluster.add_pod("importer", "--session-ttl", "60s")
        cluster.start()

        def take_fifty(first):
            body = {"locks": [{"name": f"rows/{first + it:05}"} for it in range(50)], "ttl_ms": TTL_MS, "wait_ms": 20_000}
            # A busy machine can make the sidecar shed load.
            wait_for("a grant", lambda: sidecar.call("PUT", f"/v1/claims/from-{first}", body), lambda answer: answer[0] in (200, 201))

        with concurrent.futures.ThreadPoolExecutor(8) as pool:
            list(pool.map(take_fifty, range(0, 100_000, 50)))
        wait(sidecar, "late", "rows/77777")
        with open_page(env.browser, sidecar) as ui:
            ui.show("locks")
            wait_until_equal("10 of 100,000 locks", lambda: ui.text("#held-count"))
            sort_by(ui, "Waiters", "descending")
            assert names(ui)[0] == "rows/77777", names(ui)
            search(ui, "rows/99999")
            wait_until_equal(["rows/99999"], lambda: names(ui))
            ui.show("waits")
            wait_until_equal(["rows/77777"], lambda: ui.page.locator(".lock-group .lock").all_inner_texts()[:1])
            assert ui.page.locator("*").count() < 2_500
