"""The page stays legible with long names, crowded events, narrow windows and any characters."""

import contextlib
import itertools
import re
import urllib.parse

from browser import VIEWS, open_page, wait_until_equal
from checks import check, open_both_pages
from coverage_checks import lone_sidecar, show_made_up_history
from timeline_checks import ALL, click_bar, lanes, ranking, show_quiet_locks
from workload import claim, deadlock_of_transfer, hold, release, wait

READ_LABELS = """
(labels) => labels.map((label) => ({
  text: label.innerText, tooltip: label.title, isCut: [...label.children].some((line) => line.scrollWidth > line.clientWidth),
}))
"""
READ_BOXES = """
() => ['.track .mark', '.track .bar'].map((selector) => [...document.querySelectorAll(selector)].flatMap((shape) => {
  if (shape.tagName === 'use') return [shape.getBoundingClientRect().toJSON()];
  const track = shape.parentElement.getBoundingClientRect();
  return [...shape.getAttribute('d').matchAll(/M(.+?) (.+?)h(.+?)v(.+?)h/g)].map((found) => found.map(Number))
    .map(([, x, y, width, height]) => new DOMRect(track.x + x, track.y + y, width, height).toJSON());
}))
"""
READ_CUT_TABLES = """
(tables) => tables.filter(({parentElement: area}) => area.scrollWidth > area.clientWidth + 1).map((table) => table.caption.textContent)
"""
READ_SHOWN_TEXT = """
() => [document.documentElement.textContent, ...[...document.querySelectorAll('*')].flatMap(
  (node) => [node.getAttribute('title'), node.ariaLabel, node.value])].join(' ')
"""


def overlap(one, other):
    return one["left"] < other["right"] and other["left"] < one["right"] and one["top"] < other["bottom"] and other["top"] < one["bottom"]


def boxes(ui, selector):
    return ui.page.eval_on_selector_all(selector, "(all) => all.map((node) => node.getBoundingClientRect().toJSON())")


def tooltip_at_the_end(ui):
    track = ui.page.locator(".track").first
    track.hover(position={"x": track.bounding_box()["width"] - 3, "y": 17})
    return ui.page.locator("#timeline-lanes").get_attribute("title")


@contextlib.contextmanager
def chain_of_waits(env, name):
    """Two claims of `checkout` wait for `shipping`, whose owner waits for `restock`."""
    with lone_sidecar(env, name) as sidecar:
        hold(sidecar, "c", "stock/1", owner="job-c", app={"service": "restock"}, wait_ms=30_000)
        hold(sidecar, "b-1", "orders/1", owner="job-b", app={"service": "shipping"})
        wait(sidecar, "b-2", "stock/1", owner="job-b", app={"service": "shipping"})
        for claim_id in ("a-1", "a-2"):
            wait(sidecar, claim_id, "orders/1", app={"service": "checkout"})
        yield sidecar


@check
def wait_graph_leads_through_a_chain(env):
    with chain_of_waits(env, "chain") as sidecar, open_page(env.browser, sidecar) as ui:
        a_1, a_2, b, c = (f"owner {sidecar.name} {owner}" for owner in ("a-1", "a-2", "job-b", "job-c"))
        path = [(a_1, "lock orders/1"), (a_2, "lock orders/1"), ("lock orders/1", b), (b, "lock stock/1"), ("lock stock/1", c)]
        wait_until_equal(sorted(path), lambda: [edge[:2] for edge in ui.graph_edges("#wait-graph-svg") if edge[2] != "behind"])
        assert "restock" in ui.page.locator(f"[data-node='{c}']").text_content()


@check
def phone_shows_the_ranking_first_and_the_whole_graph(env):
    with chain_of_waits(env, "phone") as sidecar, open_page(env.browser, sidecar) as ui:
        ui.page.set_viewport_size({"width": 390, "height": 844})
        wait_until_equal(2, lambda: len(ranking(ui)))
        [ranks], [controls] = boxes(ui, "#timeline-ranking"), boxes(ui, "#timeline .panel-header")
        assert ranks["bottom"] <= controls["top"] < 844 / 2, (ranks, controls)
        area = ui.page.locator("#wait-graph .scroll:has(svg)")
        wait_until_equal(6, ui.page.locator("#wait-graph .node").count)
        wait_until_equal([0, 0], lambda: area.evaluate("(area) => [area.scrollWidth - area.clientWidth, area.scrollHeight - area.clientHeight]"))


@check
def labels_do_not_overprint_in_a_convoy(env):
    waits = [(60 - number, "convoy", "checkout", "left", {"claim_id": f"c-{number}", "waited_ms": 20_000}) for number in range(30)]
    with open_page(env.browser, env.sidecar_1) as ui:
        show_made_up_history(ui, "convoy", [*waits, (30, "convoy", "billing", "ended", {"cause": "released", "held_ms": 50_000})])
        wait_until_equal(True, lambda: "50.0 s" in ui.page.locator(".track text").all_text_contents())
        labels = boxes(ui, ".track text")
        assert not any(overlap(*pair) for pair in itertools.combinations(labels, 2)), labels


@check
def quiet_locks_fold_into_one_line_if_anybody_waited(env):
    def holds(prefix):
        return [(30, f"{prefix}/{number}", "mail", "ended", {"claim_id": f"c-{number}", "held_ms": 5_000}) for number in range(10, 30)]

    with open_page(env.browser, env.sidecar_1) as ui:
        show_made_up_history(ui, "calm", holds("calm"))
        wait_until_equal([f"calm/{number}" for number in range(10, 22)], lambda: list(lanes(ui)))
        assert not ui.page.locator("#timeline-quiet").is_visible()
        show_made_up_history(ui, "folded", [*holds("folded"), (31, "folded/29", "checkout", "left", {"waited_ms": 2_000})])
        wait_until_equal(["folded/29"], lambda: list(lanes(ui)))
        assert ui.text("#timeline-quiet") == "19 locks without a recorded wait"
        show_quiet_locks(ui)
        assert len(lanes(ui)) == 12 and "8 quieter locks" in ui.text("#timeline-remarks")
        # A selected lock stays, as it must for a shared link.
        click_bar(ui, "folded/10", "mail", "hold")
        ui.page.locator("#timeline-quiet").click()
        assert list(lanes(ui)) == ["folded/29", "folded/10"], lanes(ui)


@check
def deadlocks_are_grouped_by_cycle(env):
    def repeat(numbers):
        for number in numbers:
            deadlock_of_transfer(env.sidecar_1, env.sidecar_2, f"accounts/{number}", f"refunds/{number}", "billing")

    repeat(range(14))
    with open_page(env.browser, env.sidecar_2, "#view=deadlocks") as ui:
        counts = ui.page.locator(".deadlock .count").all_inner_texts
        wait_until_equal(["14×", "1×"], counts)
        assert ui.text("#tab-deadlocks .count").endswith(" recent")
        rows = ui.rows(".deadlock")
        assert sorted([row[1], row[2], row[4]] for row in rows) == [
            ["pay.py:14", "refunds/13", "refund.py:71"], ["refund.py:75", "accounts/13", "pay.py:10"]], rows
        entry = ui.page.locator(".deadlock").first
        assert "billing · refund refused" in entry.inner_text(), entry.inner_text()
        entry.locator("summary").click()
        repeat([14])
        wait_until_equal(["15×", "1×"], counts)
        last = env.sidecar_2.read("/v1/deadlocks")["items"][0]["time"]
        assert f"last {last[:19].replace('T', ' ')} UTC" in entry.inner_text(), (last, entry.inner_text())
        assert not entry.locator("table").is_visible(), "the next deadlock has opened the entry again"


@check
def lane_labels_show_what_differs(env):
    threads = ["ThreadPoolExecutor-0_1", "ThreadPoolExecutor-0_2",
               *(f"KafkaListenerEndpointContainer#{number}-consumer-of-orders" for number in (3, 4))]
    holders = list(itertools.product((env.sidecar_1, env.sidecar_2), sorted(threads)))
    for number, (sidecar, thread) in enumerate(holders):
        hold(sidecar, f"label-{number}", "labels", mode="shared", app={"service": "checkout", "pid": 1, "thread": thread})
    with open_page(env.browser, env.sidecar_2, "#lock=labels") as ui:
        wait_until_equal(len(holders), ui.page.locator(".lane").count)
        for width in (1440, 360):
            ui.page.set_viewport_size({"width": width, "height": 800})
            labels = ui.page.eval_on_selector_all(".lane-name", READ_LABELS)
            for label, (sidecar, thread) in zip(labels, holders, strict=True):
                assert sidecar.name[-5:] in label["text"] and re.search(r"[_#]\d", thread)[0] in label["text"], labels
                assert sidecar.identity in label["tooltip"] and len(label["text"]) < 55 and not label["isCut"], label


@check
def marks_cover_neither_bars_nor_each_other(env):
    hold(env.sidecar_1, "crowded", "crowded", owner="slow")
    for number in range(30):
        claim(env.sidecar_2, f"impatient-{number}", (409, 503), lock="crowded", owner="impatient", wait_ms=10)
    for sidecar, fragment, kind in ((env.sidecar_2, f"{ALL}&lock=crowded", "timeout"), (env.incident().a, f"{ALL}&prefix=orders/", "break")):
        with open_page(env.browser, sidecar, fragment) as ui:
            ui.page.locator(f".track .mark.{kind}").first.wait_for()
            for _ in range(4):
                marks, bars = ui.page.evaluate(READ_BOXES)
                pairs = (*itertools.product(marks, bars), *itertools.combinations(marks, 2))
                assert marks and bars and not any(overlap(*pair) for pair in pairs), (marks, bars)
                ui.page.locator("#timeline-out").click()


@check
def scrolling_table_is_a_tab_stop(env):
    for number in range(20):
        hold(env.sidecar_1, claim_id := f"claim-for-a-long-history-{number}", "scrolled", durable=True)
        release(env.sidecar_1, claim_id)
    with open_page(env.browser, env.sidecar_1, "#lock=scrolled") as ui:
        area = ui.page.get_by_role("group", name="History, newest first")
        # Chromium would stop there even without the attribute, but not every browser does.
        wait_until_equal("0", lambda: area.get_attribute("tabindex"))
        area.press("End")
        wait_until_equal(True, lambda: area.evaluate("(area) => area.scrollTop > 0"))
        ui.select_lock("ledger/eu")
        wait_until_equal(None, lambda: area.get_attribute("tabindex"))


@check
def tokens_have_only_digits(env):
    with open_page(env.browser, env.sidecar_1, "#lock=ledger%2Feu") as ui:
        ui.replace_fields(token=1_234_567_890)
        for table in ("#lock-holders", "#lock-history"):
            wait_until_equal("1234567890", ui.page.locator(f"{table} [data-header='Fencing token'] data").first.inner_text)


@check
def tables_fit_all_screen_widths(env):
    lock = "tenants/" + "0123456789abcdef" * 8
    app = {"service": "invoice-reconciliation", "program": "reconciliation-worker.jar", "pid": 123456,
           "thread": "ForkJoinPool.commonPool-worker-12", "call_site": "InvoiceReconciliationService.java:1234"}
    hold(env.sidecar_1, "a" * 36, lock, app=app, value="v" * 200)
    wait(env.sidecar_2, "b" * 36, lock, app=app)
    for _, ui in open_both_pages(env, "#view=locks"):
        ui.page.locator("#held-limit").select_option("100")
        ui.page.locator("#held-locks", has_text=app["service"]).wait_for()
        ui.select_lock(ui.prefix + lock)
        for part in ("#lock-queue", "#timeline-groups"):
            ui.page.locator(part, has_text=app["service"]).wait_for()
        ui.page.locator("#timeline-lanes").press("ArrowRight")
        ui.page.eval_on_selector_all("details", "(all) => all.forEach((one) => { one.open = true; })")
        for view in ("lock", *VIEWS):
            ui.show(view)
            for width in (360, 768, 1024, 1280, 1440):
                ui.page.set_viewport_size({"width": width, "height": 800})
                wait_until_equal([], lambda ui=ui: ui.page.eval_on_selector_all("table", READ_CUT_TABLES))
                wait_until_equal(width, lambda ui=ui: ui.page.evaluate("document.documentElement.scrollWidth"))
            wait_until_equal([], ui.page.locator(".stacked:visible caption").all_text_contents)
    release(env.sidecar_2, "b" * 36)
    release(env.sidecar_1, "a" * 36)


@check
def control_and_direction_characters_stay_inert(env):
    text, shown = "a\u202eb\u2067", r"a\u202eb\u2067"
    lock, controls = f"{text}/1", "\x1b[2J\x9b\u2028\u200f"
    about = {"app": dict.fromkeys(("service", "program", "thread", "call_site"), text), "value": controls, "metadata": {"note": controls}}
    deadlock_of_transfer(env.sidecar_1, env.sidecar_2, f"{text}/2", f"other{text}/3", text)
    hold(env.sidecar_1, "inert-1", lock, owner=text, **about)
    hold(env.sidecar_1, "inert-3", f"other{text}/4", owner=text)
    wait(env.sidecar_2, "inert-2", lock, **about)
    wait(env.sidecar_1, "inert-claim-that-needs-consent", f"consent/{text}", durable=True, **about)
    with open_page(env.browser, env.sidecar_2, f"#prefix={urllib.parse.quote(text)}") as ui:
        # The search fields accept what the page shows.
        ui.show("locks")
        ui.page.locator("#held-search").fill(shown)
        wait_until_equal(True, lambda: shown in ui.text("#held-table") and shown in ui.text("#contention-table"))
        ui.show("waits")
        ui.page.locator("#lock-name").fill(shown)
        wait_until_equal(True, lambda: lock in lanes(ui) and ui.page.locator("#lock-suggestions option").count() > 0)
        texts = [ui.page.evaluate(READ_SHOWN_TEXT)]
        ui.select_lock(f"{shown}/1")
        ui.page.locator("#lock-break").click()
        for button in ("#break", "#consents [data-decision=deny]"):
            ui.page.locator(button).click()
            ui.page.keyboard.press("Escape")
        texts.append(ui.page.evaluate(READ_SHOWN_TEXT))
        ui.page.go_back()
        ui.page.locator("#lock-holders tbody tr").wait_for()
        ui.page.locator("#timeline-lanes").press("ArrowRight")
        # The bar reaches the end of the range only after the next load.
        wait_until_equal(True, lambda: shown in tooltip_at_the_end(ui))
        parts = ("timeline-groups", "timeline-ranking", "timeline-details", "lock-summary", "lock-history", "held-table", "consents",
                 "deadlocks", "contention-table", "wait-graph-svg", "lock-order-svg", "break-dialog", "consent-dialog", "tab-lock")
        wait_until_equal([], lambda: [part for part in parts if shown not in ui.page.locator(f"#{part}").text_content()])
        assert r"\u001b[2J\u009b\u2028\u200f" in ui.text("#lock-holders"), ui.text("#lock-holders")
        texts.append(ui.page.evaluate(READ_SHOWN_TEXT))
        assert not (active := re.findall(".{0,40}[\x1b\x9b\u200f\u2028\u202e\u2067]", " ".join(texts))), active
    release(env.sidecar_2, "inert-2")
    release(env.sidecar_1, "inert-1", "inert-3", "inert-claim-that-needs-consent")
