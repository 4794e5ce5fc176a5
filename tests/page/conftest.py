"""Fixtures of the page's tests: a browser, a server of their own, and work to look at."""

from __future__ import annotations

from typing import Iterator

import pytest
from playwright.sync_api import Browser, Page, sync_playwright

from builds import chromium
from harness import Process, process
from shop import Shop


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    """Chromium."""
    with sync_playwright() as playwright:
        own = playwright.chromium.launch(executable_path=chromium(), args=["--no-sandbox"])
        yield own
        own.close()


@pytest.fixture(scope="module")
def shown(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    """A server whose page is looked at."""
    arguments = ["--namespace", "empty"]
    with process(tmp_path_factory.mktemp("page"), arguments=arguments) as own:
        yield own


@pytest.fixture(scope="module")
def shop(shown: Process) -> Iterator[Shop]:
    """Its worker."""
    own = Shop(shown.address)
    yield own
    own.close()


@pytest.fixture
def tab(browser: Browser, shown: Process) -> Iterator[Page]:
    """A tab in which no script fails, and the policy of the page forbids nothing that it needs."""
    context = browser.new_context(base_url=f"http://{shown.http}", viewport=SIZE)
    page = context.new_page()
    wrong: list[str] = []
    page.on("pageerror", lambda error: wrong.append(str(error)))
    page.on("dialog", lambda dialog: wrong.append(f"a dialog: {dialog.message}"))
    page.on("console", lambda line: wrong.append(line.text) if line.type == "error" else None)
    yield page
    context.close()
    assert wrong == []


SIZE = {"width": 1440, "height": 900}
