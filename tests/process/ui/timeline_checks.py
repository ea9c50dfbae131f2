"""Checks of the timeline, with the fleet of incident.py."""

import concurrent.futures
import contextlib
import datetime
import http.client
import functools
import json
import pathlib
import re
import subprocess
import time
import urllib.parse

from browser import open_page, wait_until_equal
from checks import check, disruptive_check, replay_of_backup
from incident import CART, CART_GRANTS, ORDER, REFUSED_TRIES, STOCK, TRACE_URL
from pykit import ROOT, lock_path
from pykit.production import NAME_PREFIX
from workload import hold, release

# On a slow machine, the incident leaves the last five minutes.
ALL = "#last=1h"
LATE_SECONDS = 4
ORDER_LANES = {
    "billing · month-end": ["break", "cycle", "hold", "wait"],
    "checkout": ["hold", "wait"],
    "shipping": ["hold", "timeout", "wait"],
}
READ_LANES = """
(groups) => Object.fromEntries(groups.map((group) => [group.dataset.key, Object.fromEntries(
  [...group.querySelectorAll('.lane')].map((lane) => [
    lane.querySelector('.lane-name span').textContent,
    [...new Set([...lane.querySelectorAll('.bar, .mark')].map((shape) => shape.classList[1]))].sort(),
  ]))]))
"""
# Updates replace the bars, so they are found and measured in one step.
READ_CENTER = """
([lock, name, kind]) => {
  const lane = document.querySelector(`[data-key="${lock}"] .lane[data-key^="${name}"]`);
  lane.scrollIntoView({block: 'nearest'});
  const box = lane.querySelector(`.bar.${kind}`).getBoundingClientRect();
  return [box.x + box.width / 2, box.y + box.height / 2];
}
"""
# Once `window.delayed` is a list, each response with records of the table waits there until its function is called.
DELAY_HISTORY = """
{
  const plain = window.fetch;
  window.fetch = async (url, ...options) => {
    const response = await plain(url, ...options);
    if (window.delayed && /source=table/.test(url) && !/cluster=/.test(url)) await new Promise((go) => window.delayed.push(go));
    return response;
  };
}
"""
# `namedBy` is the field of a claim that gets the name of its party. The fields of lower rank differ from hold to hold.
FIND_BLOCKER = """
async ([{wait: [start, end], holds}, namedBy]) => {
  const {counterparts, findBlocker} = await import('/ui/timeline/lanes.js');
  const claimOf = (id, name) => ({claim_id: id, identity: id, owner: `owner-${id}`, ...{
    service: {app: {service: name, program: id}}, program: {app: {program: name}}, owner: {owner: name}, sidecar: {identity: name, owner: id},
  }[namedBy]});
  const wait = {kind: 'wait', start, end};
  const spans = holds.map(({id, service, from, to}) => ({kind: 'hold', claim: claimOf(id, service), start: from, end: to > end ? Infinity : to}));
  const found = findBlocker(wait, counterparts(wait, spans, end), end);
  return found ? [found.span.claim.claim_id, found.ms, found.serviceMs] : [null, 0, 0];
}
"""


def lanes(ui):
    """The kinds of bars and marks, by lock and lane."""
    return ui.page.eval_on_selector_all(".lock-group", READ_LANES)


def ranking(ui):
    return ui.page.eval_on_selector_all(
        "#timeline-ranking button", "(all) => all.map(({children: it}) => [it[0].textContent, Number(it[1].value), it[3].textContent])")


def click_bar(ui, lock, name, kind):
    wait_until_equal(True, lambda: kind in lanes(ui).get(lock, {}).get(name, []))
    # A selection stops the time, so that the bar does not move away from the pointer.
    ui.page.locator("#timeline-lanes").press("ArrowRight")
    ui.page.keyboard.press("Escape")
    ui.page.mouse.click(*ui.page.evaluate(READ_CENTER, [lock, name, kind]))


def show_prefix(ui, prefix):
    ui.page.locator("#timeline-prefix").fill(prefix)
    ui.page.keyboard.press("Enter")


def show_quiet_locks(ui):
    ui.page.locator("#timeline-quiet[aria-expanded=false]").click()


def url_state(ui):
    return dict(urllib.parse.parse_qsl(ui.fragment().removeprefix("#")))


def run_command(env, *arguments):
    return subprocess.run([env.incident().fleet.binary, *arguments], capture_output=True, text=True, timeout=180, check=False)


@check
def timeline_shows_all_kinds_of_claims_in_a_fleet(env):
    incident = env.incident()
    colors = set()
    for scheme in ("light", "dark"):
        with open_page(env.browser, incident.a, ALL, color_scheme=scheme) as ui:
            wait_until_equal(ORDER_LANES, lambda: lanes(ui).get(ORDER))
            wait_until_equal({"restock": ["expiry", "hold", "tries"], "shipping": ["hold"]}, lambda: lanes(ui).get(STOCK))
            show_quiet_locks(ui)
            wait_until_equal({"checkout": ["hold"], "pod-b": ["counted"]}, lambda: lanes(ui).get(CART))
            assert f"{REFUSED_TRIES} refused tries" in {name: text for name, _, text in ranking(ui)}["shipping"], ranking(ui)
            colors.add(ui.page.evaluate("getComputedStyle(document.querySelector('.bar.hold')).fill"))
    assert len(colors) == 2, colors
    records = incident.a.read(f"{lock_path(CART)}/history?limit=1000")["items"]
    assert sum(it.get("unlisted_grants", 1) for it in records if it["event"] == "ended") == CART_GRANTS, records
    with open_page(env.browser, incident.fleet.first_node, ALL) as ui:
        wait_until_equal("Not shown: the locks of cluster eu.", lambda: ui.text("#timeline-status"))


@check
def selected_wait_names_its_blocker_and_can_be_shared(env):
    incident = env.incident()
    wait = incident.long_wait
    with open_page(env.browser, incident.b, f"{ALL}&lock={ORDER}") as ui:
        click_bar(ui, ORDER, "checkout", "wait")
        waiter, blocker, *_ = rows = ui.rows("#timeline-details")
        assert waiter[:3] == ["Waiter", "checkout", wait["waited_ms"]], (waiter, wait)
        assert blocker[:2] == ["Blocked by", "billing · month-end"], blocker
        assert blocker[5] == "invoices.py[4242] MainThread at invoices.py:88", blocker
        assert re.fullmatch("billing held the lock for .+ of this wait, in 1 hold.", ui.text("#timeline-blocker"))
        assert ui.page.locator(".lane[data-key^=billing] .bar.hold.related").count() == 1
        # The second waiter adds to what the blocker has caused.
        assert {name: ms for name, ms, _ in ranking(ui)}["billing"] > blocker[2], ranking(ui)
        assert ranking(ui) == sorted(ranking(ui), key=lambda row: -row[1])
        records = incident.a.read(f"{lock_path(ORDER)}/history")["items"]
        record = next(it for it in records if it["claim_id"] == wait["claim_id"])
        assert ui.page.locator("#timeline-details a").first.get_attribute("href") == TRACE_URL.format(**record)
        wait_until_equal(True, lambda: record["time"].replace("T", " ").removesuffix("Z") in ui.text("#lock-history"))
        waited = re.fullmatch(f"checkout (waited .+) for {ORDER}, then got it.", ui.text("#timeline-sentence"))[1]
        lines = run_command(env, "history", ORDER, "--url", f"http://{incident.a.http}").stdout
        assert f"checkout ({wait['claim_id']}) on {incident.b.identity}  released, {waited}," in lines, lines
        fragment = ui.fragment()
    with open_page(env.browser, incident.a, fragment) as ui:
        wait_until_equal(rows, lambda: ui.rows("#timeline-details"))


@check
def blocker_follows_the_rule_of_the_servers(env):
    with open_page(env.browser, env.sidecar_1) as ui:
        for case in json.loads(pathlib.Path(ROOT, "tests/component/blame_cases.json").read_text()):
            for named_by in ("service", "program", "owner", "sidecar"):
                found = ui.page.evaluate(FIND_BLOCKER, [case, named_by])
                assert found == [case["blocker"], case["blocked_ms"], case["party_ms"]], (case["name"], named_by, found)


@check
def selected_wait_names_the_service_that_took_most_of_it(env):
    """The history is made up, so that the times are exact: `report` has the first and longest hold, but `mail` holds longer in all."""
    began = datetime.datetime.now(datetime.UTC) - datetime.timedelta(seconds=20)
    events = [(0, "report-1", "granted"), (1, "checkout-1", "queued"), (5, "report-1", "ended"), (5, "mail-1", "granted"),
              (7.5, "mail-1", "ended"), (7.5, "mail-2", "granted"), (11, "mail-2", "ended"), (11, "checkout-1", "left")]
    items = [{"revision": number, "log_index": number, "time": (began + datetime.timedelta(seconds=at)).isoformat(), "event": event,
              "claim_id": claim_id, "owner": claim_id, "identity": "pod", "app": {"service": claim_id[:-2]}, "cause": "released",
              "locks": [{"name": "blamed"}]} for number, (at, claim_id, event) in enumerate(events, 2)]
    with open_page(env.browser, env.sidecar_1) as ui:
        ui.page.route(re.compile("source=table.*prefix=blamed"), lambda route: route.fulfill(json={"items": items}))
        ui.select_lock("blamed")
        click_bar(ui, "blamed", "checkout", "wait")
        rows = [row[1:3] for row in ui.rows("#timeline-details")]
        assert rows == [["checkout", 10_000], ["mail", 3_500], ["report", 4_000], ["mail", 2_500]], rows
        text = " ".join(ui.text("#timeline-blocker").split())
        assert text == "mail held the lock for 6.0 s (60 %) of this wait, in 2 holds. The one listed first took 3.5 s (35 %).", text


@check
def timeline_zooms_and_filters(env):
    with open_page(env.browser, env.incident().a, ALL) as ui:
        wait_until_equal(True, lambda: STOCK in lanes(ui))
        for prefix, warning in (("orders/*", "no wildcard"), ("orders/ ", "A space")):
            show_prefix(ui, prefix)
            wait_until_equal(True, lambda warning=warning: warning in ui.text("#timeline-remarks"))
        show_prefix(ui, "orders/")
        wait_until_equal([ORDER], lambda: list(lanes(ui)))
        click_bar(ui, ORDER, "checkout", "wait")
        whole = url_state(ui)
        x, y = ui.page.evaluate(READ_CENTER, [ORDER, "checkout", "wait"])
        ui.page.mouse.down()
        ui.page.mouse.move(x + 20, y)
        ui.page.mouse.up()
        zoomed = url_state(ui)
        assert whole["from"] < zoomed["from"] < zoomed["to"] < whole["to"], (whole, zoomed)
        ui.page.locator("#timeline-out").click()
        assert url_state(ui)["from"] < zoomed["from"]
        ui.page.go_back()
        wait_until_equal(zoomed, lambda: url_state(ui))
        ui.page.locator("#timeline-now").click()
        wait_until_equal({ORDER: ORDER_LANES}, lambda: lanes(ui))
        assert ui.page.locator("#timeline-period").input_value() == "1h"


@check
def holder_is_named_with_process_and_call_site(env):
    sidecar = env.incident().a
    app = {"service": "<b>mail</b>", "program": "send.py", "pid": 7, "thread": "Task-3", "call_site": "send.py:12"}
    with open_page(env.browser, sidecar, "#lock=outbox") as ui:
        hold(sidecar, "c-1", "outbox", owner="digest", app=app)
        wait_until_equal({"outbox": {"<b>mail</b> · digest": ["hold"]}}, lambda: lanes(ui))
        wait_until_equal(True, lambda: "<b>mail</b> · digest\tshop/pod-a pod-a\tsend.py[7] Task-3 at send.py:12" in ui.text("#lock-holders"))
    why = " ".join(run_command(env, "locks", "why", "outbox", "--url", sidecar.url).stdout.split())
    assert why.startswith("outbox: held by digest of <b>mail</b> (c-1) on shop/pod-a"), why
    assert "digest <b>mail</b> c-1 send.py[7] Task-3 send.py:12" in why and "TIME REVISION" in why, why
    assert f"sidecar: {sidecar.identity}" in why, why


@check
def hold_does_not_grow_while_the_history_is_late(env):
    sidecar = env.incident().a
    with open_page(env.browser, sidecar, "#lock=payroll", script=DELAY_HISTORY) as ui:
        hold(sidecar, "p-1", "payroll", owner="salaries")
        click_bar(ui, "payroll", "salaries", "hold")
        ui.page.evaluate("window.delayed = []")
        wait_until_equal(1, lambda: ui.page.evaluate("window.delayed.length"))
        release(sidecar, "p-1")
        time.sleep(LATE_SECONDS)
        ui.page.evaluate("window.delayed[0]()")
        # The page draws before it loads again.
        wait_until_equal(2, lambda: ui.page.evaluate("window.delayed.length"))
        assert "still holds it" in ui.text("#timeline-sentence")
        shown_ms = ui.rows("#timeline-details")[0][2]
        ui.page.evaluate("window.delayed[1](); window.delayed = null")
        wait_until_equal(True, lambda: "then released" in ui.text("#timeline-sentence"))
        held_ms = ui.rows("#timeline-details")[0][2]
        assert shown_ms < held_ms + LATE_SECONDS * 1000 / 2, (shown_ms, held_ms)


@check
def invalid_trace_url_is_refused(env):
    for url, cause in (("javascript:show('{trace_id}')", "http://"), ("https://traces.example.com/", "must contain")):
        done = run_command(env, "replay", "no-such-file", "--trace-url", url)
        assert done.returncode == 64 and cause in done.stderr, done


@check
def timeline_follows_a_replay(env):
    incident = env.incident()
    lock = NAME_PREFIX + ORDER
    with replay_of_backup(incident.fleet.first_node) as replay, open_page(env.browser, replay, f"#lock={lock}") as ui:
        wait_until_equal(ORDER_LANES["billing · month-end"], lambda: lanes(ui).get(lock, {}).get("billing · month-end"))
        ui.page.locator("#replay-revision").press("Home")
        wait_until_equal({}, lambda: lanes(ui))
        ui.page.locator("#replay-next").click()
        wait_until_equal({lock: {"checkout": ["hold"]}}, lambda: lanes(ui))


@disruptive_check
def timeline_stays_usable_with_a_full_history(env):
    incident = env.incident()

    def is_done(connection, *request):
        connection.request(*request, {"content-type": "application/json"})
        response = connection.getresponse()
        answer = response.read()
        # A busy machine can make the sidecar shed load.
        assert response.status < 300 or response.status in (429, 503), answer
        return response.status < 300

    def work(worker):
        sidecar = (incident.a, incident.b)[worker % 2]
        body = {"lock": f"load/{worker // 4}", "wait_ms": 60_000, "ttl_ms": 60_000, "durable": True,
                "app": {"service": f"worker-{worker % 4}"}}
        with contextlib.closing(http.client.HTTPConnection(sidecar.http, timeout=90)) as connection:
            for number in range(56):
                for method, text in (("PUT", json.dumps(body)), ("DELETE", None)):
                    path = f"/v1/claims/load-of-worker-{worker}-number-{number}"
                    wait_until_equal(True, functools.partial(is_done, connection, method, path, text))

    # A claim has two records, and a third if it waits, as nearly all do: some 10,700.
    with concurrent.futures.ThreadPoolExecutor(64) as pool:
        list(pool.map(work, range(64)))
    with open_page(env.browser, incident.a, f"{ALL}&prefix=load/") as ui:
        wait_until_equal(12, lambda: len(lanes(ui)))
        assert len({url for url in ui.requests if "source=table" in url and "load" in url and "cluster=" not in url}) >= 8, ui.requests
        assert ui.page.locator("#timeline *").count() < 2_500
        ui.page.locator("#timeline-ranking button").first.click()
        assert " held load/" in ui.text("#timeline-sentence")


@disruptive_check
def nodes_agree_on_times_after_one_has_lagged(env):
    def times(server, lock):
        return [it.get("time") for it in server.read(f"{lock_path(lock)}/history?consistency=cached")["items"]]

    leader = env.cluster.wait_for_leader()
    node = env.cluster.others(leader)[0]
    node.kill()
    wait_until_equal([node.number], lambda: [it["node"] for it in leader.read("/v1/cluster")["members"] if not it["reachable"]])
    hold(env.sidecar_2, "late-1", "late", wait_ms=30_000)
    node.start()
    node.wait_until_ready()
    [granted] = times(env.sidecar_2, "late")
    assert granted is not None
    wait_until_equal([granted], lambda: times(node, f"{NAME_PREFIX}late"))
