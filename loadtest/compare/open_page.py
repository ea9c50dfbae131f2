"""Keeps the web page open in Chromium until the input ends: open_page.py URL

The requests of the page differ between releases, and can end a delegation. Only a release's own page has that release's effect.
"""

import sys

from playwright.sync_api import sync_playwright  # type: ignore[import-not-found]

with sync_playwright() as playwright:
    only_loopback = "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"
    page = playwright.chromium.launch(executable_path="/usr/bin/chromium", args=[only_loopback, "--no-proxy-server"]).new_page()
    with page.expect_response(lambda response: "/v1/history" in response.url and response.ok):
        page.goto(sys.argv[1])
    print("open", flush=True)
    sys.stdin.read()
