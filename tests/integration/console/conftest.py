"""Headless Chromium, and a page that fails its test on a script error or a request to another host."""

import shutil
from urllib.parse import urlsplit

import pytest
from playwright.sync_api import expect, sync_playwright

WAIT_MS = 60_000
FLAGS = [
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--disable-quic",
    "--no-first-run",
    # No name resolves, except one that stands for a site whose DNS record points to loopback.
    "--host-resolver-rules=MAP rebound.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    "--no-proxy-server",
]


# Not session-wide: Playwright keeps an asyncio loop running in this thread, which would break other tests.
@pytest.fixture(scope="module")
def browser():
    program = shutil.which("chromium")
    if program is None:
        pytest.skip("chromium is not on PATH")
    expect.set_options(timeout=WAIT_MS)
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=program, args=FLAGS)


@pytest.fixture
def tab(browser):
    with browser.new_context() as context:
        context.set_default_timeout(WAIT_MS)
        yield context.new_page()


@pytest.fixture
def page(tab):
    problems = []

    def check_log(message):
        if message.type == "error" and not message.text.startswith("Failed to load resource"):
            problems.append(message.text)

    def check_request(request):
        if urlsplit(request.url.removeprefix("blob:")).hostname != "127.0.0.1":
            problems.append(request.url)

    tab.on("pageerror", lambda error: problems.append(error))
    tab.on("console", check_log)
    tab.on("request", check_request)
    yield tab
    assert problems == []
