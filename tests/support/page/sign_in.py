"""Signs in to the web UI and reads its cookies."""

from __future__ import annotations

from typing import Any

from playwright.sync_api import BrowserContext, Page, expect

LIST = "/ui/default/workflows"
START = "/ui/default/start"
CONTINUE = "Continue with your organisation"


def enter(tab: Page, account: str, page: str = LIST) -> None:
    """Goes to a page, and signs in on the way."""
    tab.goto(page)
    tab.get_by_role("link", name=CONTINUE).click()
    expect(tab.get_by_role("heading", name="Who are you?")).to_be_visible()
    tab.get_by_role("link", name=account, exact=True).click()


def cookies(context: BrowserContext, start: str) -> dict[str, Any]:
    """Those of the page whose names begin so."""
    found = {str(cookie.get("name")): cookie for cookie in context.cookies()}
    return {name: cookie for name, cookie in found.items() if name.startswith(start)}
