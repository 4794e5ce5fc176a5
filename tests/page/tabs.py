"""What people do in a tab of the browser."""

from __future__ import annotations

import re

from playwright.sync_api import Locator, Page


def field(tab: Page, label: str) -> Locator:
    """A field of the page's form, once the script has run."""
    tab.wait_for_load_state("domcontentloaded")
    return tab.locator("main").get_by_label(label, exact=True)


def press(tab: Page, button: str) -> None:
    """Presses a button of the page."""
    tab.locator("main").get_by_role("button", name=button, exact=True).click()


def choose(tab: Page, item: str) -> None:
    """Chooses in the menu at the head of the page."""
    tab.locator(".head .menu summary").last.click()
    # "Delete…" must not find "Soft-delete…".
    name = re.compile(re.escape(item))
    tab.locator(".head .menu").get_by_role("link", name=name).click()
