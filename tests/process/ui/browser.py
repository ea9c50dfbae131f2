"""Opens the web page in Chromium, reads what it shows, and fails if the page misbehaves."""

import contextlib
import os
import re
import subprocess

from pykit import Sidecar, read_line, wait_for
from pykit.production import NAME_PREFIX

TIMEOUT_SECONDS = 20.0  # for the page to show the current data of the API
VIEWS = ("waits", "locks", "deadlocks", "operations")
PANELS_OF_VIEW = {
    "waits": ["timeline", "wait-graph"],
    "locks": ["held-locks", "contention"],
    "deadlocks": ["deadlocks", "lock-order"],
    "operations": ["interventions", "sidecar", "sessions"],
    "lock": ["lock", "timeline", "lock-history"],
}

# Chromium logs each refused request as an error. Checks cause the first on purpose. The second is a node that still
# reads a large table for an earlier request.
EXPECTED_ERROR = re.compile(r"Failed to load resource: .*(403 \(Forbidden\)|(429|503) .*/v1/held-locks)")

RECORD_POLICY_VIOLATIONS = """
window.violations = [];
document.addEventListener('securitypolicyviolation',
  (event) => window.violations.push(`${event.violatedDirective}: ${event.blockedURI}`));
"""

READ_ROWS = """
(table) => [...table.querySelectorAll('tbody tr')].map((row) => [...row.cells].map((cell) => {
  const data = cell.querySelector('data');
  const id = cell.querySelector('[data-id]');
  return data ? Number(data.value) : id ? id.dataset.id : cell.textContent;
}))
"""

READ_FACTS = "(facts) => facts.map(({children}) => [...children].map((it) => it.textContent))"

REPLACE_FIELDS = """
(fields) => {
  window.parseJson ??= JSON.parse;
  Response.prototype.json = async function () { return JSON.parse(await this.text()); };
  JSON.parse = (text) => window.parseJson(text, (name, value) => (Object.hasOwn(fields, name) ? fields[name] ?? undefined : value));
}
"""


@contextlib.contextmanager
def launch_chromium(playwright):
    """Starts the Chromium of the operating system, without a window."""
    # Chromium's sandbox does not work for root.
    arguments = ["--no-sandbox"] if os.geteuid() == 0 else []
    browser = playwright.chromium.launch(executable_path="/usr/bin/chromium", headless=True, args=arguments)
    try:
        yield browser
    finally:
        browser.close()


class UiPage:
    """The web page of one node or sidecar, in a browser session of its own. `prefix` precedes the team's lock names there."""

    def __init__(self, browser, url, prefix, fragment="", server_stops=False, script="", **context):
        self.origin, self.prefix = re.match("http://[^/]+", url)[0], prefix
        self.server_stops = server_stops  # then failed requests in the console are expected
        self.context = browser.new_context(viewport={"width": 1440, "height": 1000}, **context)
        self.context.add_init_script(RECORD_POLICY_VIOLATIONS + script)
        self.page = self.context.new_page()
        self.requests, self.errors = [], []
        self.page.on("request", lambda request: self.requests.append(request.url))
        self.page.on("console", lambda message: message.type == "error" and self.errors.append(f"{message.text} {message.location['url']}"))
        self.page.on("pageerror", lambda error: self.errors.append(str(error)))
        self.page.goto(url + fragment)
        wait_until_equal("live", lambda: self.text("#connection"))

    def text(self, selector):
        return self.page.locator(selector).inner_text()

    def fragment(self):
        """Asks the page. Playwright's `page.url` is a copy, which can lag behind a click."""
        return self.page.evaluate("location.hash")

    def rows(self, selector):
        """Returns the rows of a table. Numbers are exact and ids complete, even if the page shortens them."""
        return self.page.eval_on_selector(f"{selector} table", READ_ROWS)

    def facts(self, selector):
        """Returns a list of facts as {label: text}."""
        return dict(self.page.eval_on_selector_all(f"{selector} > div", READ_FACTS))

    def replace_fields(self, **fields):
        """From now on, the page receives these values in the JSON fields of these names. None removes a field."""
        self.page.evaluate(REPLACE_FIELDS, fields)

    def graph_edges(self, selector):
        """Returns the edges of a graph as (from, to, kind)."""
        edges = self.page.eval_on_selector_all(
            f"{selector} .edge", "(edges) => edges.map(({dataset: edge}) => [edge.from, edge.to, edge.kind])"
        )
        return sorted(map(tuple, edges))

    def show(self, view):
        """Clicks the tab of a view."""
        self.page.locator(f"#tab-{view}").click()
        self.page.locator(f"#tab-{view}[aria-current]").wait_for()

    def select_lock(self, lock):
        """Selects a lock with the search field."""
        self.page.locator("#lock-name").fill(lock)
        self.page.locator("#search button").click()
        wait_until_equal(f"Lock {lock}", lambda: self.text("#lock-title"))

    def close(self):
        """Closes the page. Fails if the page broke its security policy, called other servers, or logged errors."""
        violations = self.page.evaluate("window.violations")
        self.context.close()
        assert not violations, f"violations of the content security policy: {violations}"
        foreign = [url for url in self.requests if not url.startswith((f"{self.origin}/", "data:"))]
        assert not foreign, f"requests to other servers: {foreign}"
        errors = [error for error in self.errors if not EXPECTED_ERROR.search(error)]
        assert self.server_stops or not errors, f"errors in the console: {errors}"


@contextlib.contextmanager
def page_url(server):
    """A browser has no certificate, so it reaches a node with TLS through `sidelock ui`."""
    if not server.tls:
        yield f"{server.url}/ui"
        return
    command = [server.command[0], "ui", "--no-browser", "--this-node", *server.arguments()]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as proxy:
        try:
            url = read_line("the URL", proxy.stdout).strip()
            assert url, proxy.stderr.read()
            yield url
        finally:
            proxy.kill()


@contextlib.contextmanager
def open_page(browser, server, *arguments, **keywords):
    with page_url(server) as url:
        ui = UiPage(browser, url, "" if isinstance(server, Sidecar) else NAME_PREFIX, *arguments, **keywords)
        try:
            yield ui
        except BaseException:
            ui.context.close()
            raise
        ui.close()


def wait_until_equal(expected, actual):
    """Waits until `actual()` returns `expected`, which can also be a function if the value changes over time."""
    read_expected = expected if callable(expected) else lambda: expected
    after = read_expected()

    def observe():
        nonlocal after
        before, value, after = after, actual(), read_expected()
        # The expected value may have changed while the page was read.
        return {"shown": value, "expected": [after] if before == after else [before, after]}

    wait_for("the page", observe, lambda seen: seen["shown"] in seen["expected"], seconds=TIMEOUT_SECONDS, pause=0.1)
