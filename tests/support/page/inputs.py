"""Test values and menu actions for the web UI."""

from __future__ import annotations

import uuid

from playwright.sync_api import Page

HOSTILE = "<script>alert(1)</script>"
PHONE = {"width": 390, "height": 844}


def new(name: str) -> str:
    """An ID that no other test uses."""
    return f"{name}-{uuid.uuid4().hex[:8]}"


def menu(tab: Page, item: str) -> None:
    """Chooses in the menu of an execution."""
    tab.get_by_text("More", exact=True).locator("visible=true").last.click()
    tab.get_by_role("link", name=item).click()
