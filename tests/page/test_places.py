"""The administrator's sections of the web UI: each is opened, and each action done once."""

from __future__ import annotations

import re
from pathlib import Path

import requests
from playwright.sync_api import Browser, Page, expect

from support.harness import Process, admin_key_setting, process
from tabs import choose, field, press

HOSTILE = "<script>alert(1)</script>"


def test_namespaces(shown: Process, tab: Page) -> None:
    """Register, change, limit, deprecate, delete."""
    tab.goto("/ui/default/namespaces")
    expect(tab.locator("#namespaces")).to_contain_text("default")
    tab.get_by_role("link", name="Register a namespace").click()
    field(tab, "Name").fill("orders")
    field(tab, "Description").fill(HOSTILE)
    field(tab, "Retention period of closed executions").fill("3 months")
    press(tab, "Register")
    expect(tab.locator(".ask")).to_contain_text("“3 months” is not a duration such as 30 d")
    expect(field(tab, "Name")).to_have_value("orders")
    field(tab, "Retention period of closed executions").fill("12 h")
    press(tab, "Register")
    expect(tab.get_by_role("heading", name="orders")).to_be_visible()
    expect(tab.locator("#about")).to_contain_text("kept for 12 h")
    expect(tab.locator("#about")).to_contain_text(HOSTILE)

    tab.get_by_role("link", name="Change", exact=True).click()
    field(tab, "Description").fill("")
    press(tab, "Change")
    expect(tab.locator(".ask")).to_contain_text("It can be changed, but not cleared")
    field(tab, "Description").fill("Orders of the shop")
    press(tab, "Change")
    expect(tab.locator("#about")).to_contain_text("Orders of the shop")

    tab.get_by_role("link", name="Change the limits").click()
    field(tab, "Open executions").fill("many")
    field(tab, "History").fill("10 GB")
    press(tab, "Set the limits")
    expect(tab.locator(".ask")).to_contain_text("“many” is not a whole number above 0, nor “none”")
    expect(field(tab, "History")).to_have_value("10 GB")
    field(tab, "Open executions").fill("100,000")
    press(tab, "Set the limits")
    row = tab.get_by_role("row", name="Open executions")
    expect(row).to_contain_text("100,000")
    expect(row).to_contain_text("This namespace")
    expect(tab.get_by_role("row", name="History")).to_contain_text("10 GB")

    choose(tab, "Deprecate…")
    press(tab, "Deprecate")
    expect(tab.locator("#head")).to_contain_text("Deprecated")
    choose(tab, "Delete…")
    field(tab, "Type orders to confirm").fill("order")
    press(tab, "Delete")
    expect(tab.locator(".ask")).to_contain_text("Nothing has changed")
    field(tab, "Type orders to confirm").fill("orders")
    press(tab, "Delete")
    expect(tab.get_by_role("heading", name="Namespaces")).to_be_visible()
    expect(tab.locator("#namespaces")).not_to_contain_text("orders")


def test_search_attributes(shown: Process, tab: Page) -> None:
    """Add and remove."""
    tab.goto("/ui/default/attributes")
    tab.get_by_role("link", name="Add an attribute").click()
    field(tab, "Name").fill("WorkflowId")
    press(tab, "Add")
    expect(tab.locator("#field-name-wrong")).to_contain_text("WorkflowId")
    field(tab, "Name").fill("OfThePage")
    field(tab, "Type").select_option("Int")
    press(tab, "Add")
    row = tab.locator("#own").get_by_role("row", name="OfThePage")
    expect(row).to_contain_text("Int")
    row.get_by_role("link", name="OfThePage").click()
    expect(tab.locator("main")).to_contain_text("No workflow matches")
    tab.go_back()
    row.get_by_role("link", name="Remove…").click()
    press(tab, "Remove")
    expect(tab.locator("main")).not_to_contain_text("OfThePage")


def test_nexus_endpoints(shown: Process, tab: Page) -> None:
    """Add, change, delete."""
    tab.goto("/ui/default/endpoints")
    expect(tab.locator("#endpoints")).to_contain_text("No endpoint yet")
    tab.get_by_role("link", name="Add an endpoint").click()
    field(tab, "Name").fill("payments")
    press(tab, "Add")
    expect(tab.locator("#field-queue-wrong")).to_be_visible()
    field(tab, "Task queue of the workers").fill("cards")
    field(tab, "Description").fill('Takes "money"')
    press(tab, "Add")
    expect(tab.locator("#endpoints")).to_contain_text("Workers of queue cards in namespace default")
    tab.get_by_role("link", name="payments").click()
    expect(field(tab, "Description")).to_have_value('Takes "money"')
    field(tab, "Task queue of the workers").fill("banks")
    press(tab, "Change")
    expect(tab.locator("#endpoints")).to_contain_text("queue banks")
    tab.get_by_role("link", name="payments").click()
    tab.get_by_role("link", name="Delete it…").click()
    press(tab, "Delete")
    expect(tab.locator("#endpoints")).to_contain_text("No endpoint yet")


def test_rules(shown: Process, tab: Page) -> None:
    """Create and delete."""
    tab.goto("/ui/empty/rules")
    tab.get_by_role("link", name="Create a rule").click()
    field(tab, "Name").fill("bank-is-down")
    field(tab, "Activities").fill("Nonsense = 1")
    field(tab, "Expires in").fill("12 h")
    press(tab, "Create")
    expect(tab.get_by_role("alert")).to_contain_text("a rule cannot use the condition")
    field(tab, "Activities").fill("ActivityType = 'ChargeCard'")
    press(tab, "Create")
    row = tab.get_by_role("row", name="bank-is-down")
    expect(row).to_contain_text("Pauses activities with ActivityType = 'ChargeCard'")
    expect(row).to_contain_text("in 11 h")
    row.get_by_role("link", name="Delete…").click()
    press(tab, "Delete")
    expect(tab.locator("#rules")).to_contain_text("No rule yet")


def test_keys_and_what_they_allow(tmp_path: Path, browser: Browser) -> None:
    """A key is shown once. Its holder sees what its role allows, and nothing after its end."""
    admin = "an-admin-key-of-the-tests-0123456789"
    server = process(tmp_path)
    server.environment = admin_key_setting(tmp_path, admin)
    server.start()

    def enter(key: str) -> Page:
        tab = browser.new_context(base_url=f"http://{server.http}").new_page()
        tab.goto("/ui/default/workflows")
        field(tab, "API key or token").fill(key)
        press(tab, "Sign in")
        return tab

    tab = enter(admin)
    tab.get_by_role("link", name="API keys").click()
    tab.get_by_role("link", name="Create a key").click()
    field(tab, "Description").fill("the shop's workers")
    field(tab, "Role").select_option("read")
    field(tab, "Valid for").fill("soon")
    press(tab, "Create")
    expect(tab.locator(".ask")).to_contain_text("“soon” is not a duration such as")
    field(tab, "Valid for").fill("3 d")
    with tab.expect_response(lambda answer: answer.request.method == "POST") as answer:
        press(tab, "Create")
    assert answer.value.headers["cache-control"] == "no-store"
    key = tab.locator("#secret pre").inner_text()
    assert re.fullmatch(r"esk_\w+", key)
    tab.get_by_role("link", name="Done").click()
    expect(tab.locator("#why")).to_contain_text("1 key expires within a week")
    expect(tab.locator("#keys")).to_contain_text("read in default")
    assert key not in tab.content()

    reader = enter(key)
    expect(reader.get_by_role("link", name="Rules")).to_be_visible()
    for place in ("Cluster", "API keys"):
        expect(reader.get_by_role("link", name=place)).to_have_count(0)
    for page, missing in [
        ("cluster", "needs the role read in all namespaces"),
        ("cluster/split", "needs the role admin in all namespaces"),
        ("cluster/backup", "needs the role admin in all namespaces"),
        ("keys", "needs the role admin in all namespaces"),
        ("endpoints/new", "needs the role admin in all namespaces"),
        ("settings/limits", "needs the role admin in all namespaces"),
        ("settings/delete", "needs the role admin in the namespace default"),
        ("attributes/new", "needs the role admin in the namespace default"),
        ("rules/new", "needs the role write in the namespace default"),
    ]:
        reader.goto(f"/ui/default/{page}")
        expect(reader.locator("main")).to_contain_text(missing)
    # A form without its page helps nobody either.
    reader.goto("/ui/default/attributes")
    token = reader.locator("[name=form-token]").first.get_attribute("value")
    cookies = {c.get("name", ""): c.get("value", "") for c in reader.context.cookies()}
    for page in ("cluster/backup", "keys/new", "settings/delete"):
        form = {"form-token": token, "sure": "default", "role": "admin"}
        url = f"http://{server.http}/ui/default/{page}"
        refused = requests.post(url, data=form, cookies=cookies, timeout=10)
        assert "needs the role admin" in refused.text, page

    tab.get_by_role("link", name="Revoke…").click()
    press(tab, "Revoke")
    expect(tab.locator("#keys")).to_contain_text("No API key yet")
    reader.goto("/ui/default/workflows")
    expect(reader.get_by_role("heading", name="Sign in")).to_be_visible(timeout=30_000)
    for open_ in (tab, reader):
        open_.context.close()
    server.stop()
