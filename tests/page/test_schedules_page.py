"""Schedules on the web page: each action is done once."""

from __future__ import annotations

import re
from datetime import datetime, timedelta, timezone

from playwright.sync_api import Browser, Page, expect

from orders import QUEUE
from shop import Shop
from support.harness import Process
from support.page.inputs import HOSTILE, PHONE, menu, new
from tabs import field

SCHEDULES = "/ui/default/schedules"


def add(tab: Page, name: str, rules: str) -> None:
    """Adds a schedule of orders."""
    tab.goto("/ui/default/add-schedule")
    field(tab, "Name of the schedule").fill(name)
    field(tab, "Workflow type").fill("Order")
    field(tab, "Task queue").fill(QUEUE)
    field(tab, "Input, as JSON; several values one after another").fill('{"fails": true}')
    field(tab, "When, one rule per line").fill(rules)
    with tab.expect_navigation():
        tab.get_by_role("button", name="Add").click()


def test_a_namespace_without_schedules(tab: Page) -> None:
    """It says what a schedule does."""
    tab.goto("/ui/empty/schedules")
    expect(tab.locator("main")).to_contain_text("No schedule yet")


def test_a_schedule_from_its_begin_to_its_end(shop: Shop, tab: Page) -> None:
    """It is added, started, changed, paused, resumed, made up for, and deleted."""
    name = new("settle")
    add(tab, name, "99 * * * *")
    expect(tab.get_by_role("alert")).to_contain_text("Minute")
    expect(field(tab, "When, one rule per line")).to_have_value("99 * * * *")
    expect(field(tab, "Name of the schedule")).to_have_value(name)
    field(tab, "When, one rule per line").fill("0 23 * * *\n@every 3h")
    tab.get_by_role("button", name="Add").click()
    head = tab.locator("#head")
    expect(head).to_contain_text("Daily at 23:00; Every 3 hours")
    expect(tab.locator("#times tbody").first.locator("tr")).to_have_count(10)

    tab.get_by_role("link", name="Start now").click()
    tab.get_by_role("button", name="Start", exact=True).click()
    expect(tab.locator("#why")).to_contain_text("Its last run failed", timeout=30_000)
    expect(tab.locator("#facts")).to_contain_text("1 time")

    menu(tab, "Edit")
    expect(field(tab, "When, one rule per line")).to_have_value("0 23 * * *\n@every 3h")
    field(tab, "When, one rule per line").fill("30 * * * 1-5")
    field(tab, "Time zone").fill("Europe/Nowhere")
    tab.get_by_role("button", name="Save").click()
    expect(tab.get_by_role("alert")).to_contain_text("time zone")
    field(tab, "Time zone").fill("Europe/Oslo")
    tab.get_by_role("button", name="Save").click()
    expect(head).to_contain_text("Hourly, at half past, weekdays in Europe/Oslo")
    expect(tab.locator("#facts")).to_contain_text('"fails": true')

    tab.get_by_role("link", name="Pause").click()
    field(tab, "Reason").fill("waits for prices")
    tab.get_by_role("button", name="Pause").click()
    expect(head).to_contain_text("Paused: waits for prices")
    tab.goto(f"{SCHEDULES}?query={name}&state=paused")
    expect(tab.get_by_role("row", name=name)).to_contain_text("Paused: waits for prices")
    tab.get_by_role("row", name=name).get_by_role("link").click()
    tab.get_by_role("button", name="Resume").click()
    expect(head).to_contain_text("Hourly, at half past")

    menu(tab, "Backfill")
    monday = datetime.now(timezone.utc) - timedelta(days=datetime.now(timezone.utc).weekday() + 7)
    day = monday.strftime("%Y-%m-%d")
    field(tab, "After, in UTC").fill(f"{day}T10:00")
    field(tab, "Until, in UTC").fill(f"{day}T10:10")
    tab.get_by_role("button", name="Count runs").click()
    expect(tab.get_by_role("alert")).to_contain_text("no time in this range")
    field(tab, "Until, in UTC").fill(f"{day}T12:00")
    tab.get_by_role("button", name="Count runs").click()
    expect(tab.get_by_role("heading", name="Start 2 runs for past times?")).to_be_visible()
    tab.get_by_role("button", name="Start 2").click()
    expect(tab.locator("#facts")).to_contain_text(re.compile("[23] times"), timeout=30_000)

    menu(tab, "Delete…")
    tab.get_by_role("button", name="Delete").click()
    expect(tab.get_by_role("heading", name="Schedules")).to_be_visible()
    tab.goto(f"{SCHEDULES}?query={name}")
    expect(tab.locator("main")).to_contain_text("No schedule matches")


def test_schedules_are_listed_with_the_day_ahead(shop: Shop, tab: Page) -> None:
    """A line for each time, and one for all that are close."""
    daily, often = new("daily"), new("often")
    add(tab, daily, "0 12 * * *")
    expect(tab.locator("#head")).to_contain_text("Daily at 12:00")
    add(tab, often, "*/15 * * * *")
    tab.goto(SCHEDULES)
    row = tab.get_by_role("row", name=daily)
    expect(row.locator(".day line")).to_have_count(1)
    row = tab.get_by_role("row", name=often)
    expect(row).to_contain_text("Every 15 minutes")
    expect(row.locator(".day line")).to_have_count(96, timeout=30_000)
    tab.get_by_role("link", name=re.compile("^Paused")).click()
    expect(tab.get_by_role("row", name=often)).to_have_count(0)


def test_schedules_of_any_name_fit_a_telephone(
    shown: Process, shop: Shop, browser: Browser
) -> None:
    """Names and notes stay text, and no page is wider than the screen."""
    name = f"{HOSTILE}/../{new('a-long-name-that-does-not-fit-on-any-telephone')}?a=b#c%2F"
    context = browser.new_context(base_url=f"http://{shown.http}", viewport=PHONE)
    tab = context.new_page()
    add(tab, name, f"@daily # {HOSTILE}")
    for page in (tab.url, f"{tab.url}/edit", f"{tab.url}/backfill", SCHEDULES):
        tab.goto(page)
        expect(tab.locator("main")).to_contain_text(name)
        assert tab.evaluate("document.documentElement.scrollWidth") <= PHONE["width"], page
    context.close()
