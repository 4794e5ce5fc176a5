"""Concurrency limits on the web page: their forms, their keys, and why an execution waits."""

from __future__ import annotations

import contextlib
import pathlib
from datetime import timedelta
from typing import Iterator

import pytest
import requests
from playwright.sync_api import Page, expect
from temporalio.common import Priority

from orders import QUEUE
from shop import Shop
from steps import Steps, act
from support.concurrency_limits import Limits
from support.harness import Process, process
from support.page.inputs import HOSTILE
from support.polling import until
from tabs import field, press

LIMITS = "/ui/default/concurrency"
WORKFLOWS = "/ui/default/workflows"
KEEP = "Workflows that have not begun"


@pytest.fixture(scope="module")
def shown(codec: object, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    """A server on which a task without a worker counts as stuck at once."""
    own = process(tmp_path_factory.mktemp("concurrency"))
    own.environment = {"EVERSPAN_LIMITS_UNPOLLED_TASK_WAIT_MS_MAX": "0"}
    with own:
        yield own


def test_a_limit_on_workflows(shown: Process, shop: Shop, tab: Page) -> None:
    """A reader creates it, follows a waiter to its holders, overrides the key, and removes it."""
    tab.goto(LIMITS)
    tab.get_by_role("link", name="Create a limit").click()
    field(tab, "Applies to").select_option("workflows")
    field(tab, "Permits").fill("two")
    press(tab, "Create")
    expect(tab.get_by_role("alert")).to_contain_text(["type is required", "neither a whole"])
    field(tab, "Task queue or type").fill("Order")
    field(tab, "Count permits for").select_option("fairness")
    field(tab, "Permits").fill("2")
    press(tab, "Create")
    expect(tab.locator("#head")).to_contain_text("At most 2 per key")

    limits, scope = Limits(shown.http), {"workflow_type": "Order", "by_fairness_key": True}
    for n in range(1, 5):
        shop.start(f"order-{n}", priority=Priority(fairness_key=HOSTILE))
        limits.await_gate(min(n, 2), max(n - 2, 0), HOSTILE, **scope)
    expect(tab.locator("#keys")).to_contain_text("Admitted: 2. Queued: 2")
    tab.get_by_role("link", name="List the queued workflows").click()
    line = f"Waiting for one of 2 permits of {HOSTILE}, held by order-1 and order-2"
    expect(tab.locator("tbody tr")).to_contain_text([line, line])

    tab.goto(f"{WORKFLOWS}/order-4")
    work = tab.locator("#work")
    expect(work).to_contain_text(line)
    expect(work).to_contain_text("Number 2 of 2 in the queue")
    for absent in ("Stuck", "EverspanWait"):
        expect(tab.locator("main")).not_to_contain_text(absent)
    work.get_by_role("link", name="order-1").click()
    expect(tab.get_by_role("heading", name="order-1")).to_be_visible()
    tab.go_back()
    work.get_by_role("link", name=HOSTILE).click()
    expect(tab.locator("#gate .lead")).to_have_text([f"order-{n}" for n in range(1, 5)])

    tab.get_by_role("link", name="Change the limit").click()
    limits.override("meanwhile", 7, **scope)
    field(tab, "Overrides").fill(f"{HOSTILE} = 3")
    press(tab, "Save")
    expect(tab.locator("#overrides .lead")).to_have_text([HOSTILE, "meanwhile"])
    limits.await_gate(3, 1, HOSTILE, **scope)

    tab.get_by_role("link", name="Remove…").click()
    expect(tab.locator("main")).to_contain_text("The one queued for a permit starts immediately")
    press(tab, "Remove")
    expect(tab.locator("#limits")).to_contain_text("No limit yet")


def test_activities_that_wait(shown: Process, shop: Shop, tab: Page) -> None:
    """With a workflow and without one. Their queue leads to the limit."""
    limits = Limits(shown.http)
    limits.set(0, task_queue=QUEUE)
    shop.start("held")
    limits.await_gate(0, 1, task_queue=QUEUE)
    hour = timedelta(hours=1)
    shop.do(
        shop.client.start_activity(
            "check_fraud", "c", id="alone", task_queue=QUEUE, start_to_close_timeout=hour
        )
    )
    limits.await_gate(0, 2, task_queue=QUEUE)
    line = "for a permit of queue orders, which has none"
    tab.goto(f"{WORKFLOWS}/held")
    expect(tab.locator("#work")).to_contain_text(f"check_fraud waits {line}")
    tab.goto("/ui/default/queues")
    expect(tab.get_by_role("row", name=QUEUE)).to_contain_text("Activities may wait for permits")
    tab.goto(f"/ui/default/queues/{QUEUE}")
    expect(tab.locator("#limits")).to_contain_text("Waiting for a permit: 2")
    tab.locator("#limits").get_by_role("link", name="None may start").click()
    tab.locator("#gate").get_by_role("link", name="alone", exact=True).click()
    expect(tab.locator(".head")).to_contain_text(f"Waiting {line}")
    limits.remove(task_queue=QUEUE)
    expect(tab.locator(".head")).to_contain_text("Completed", timeout=30_000)


def test_pages_and_rows_show_that_a_line_is_stalled(tmp_path: pathlib.Path, tab: Page) -> None:
    def page(id: str) -> str:
        return requests.get(f"http://{own.http}{WORKFLOWS}/{id}", timeout=30).text

    own = process(tmp_path)
    own.environment = {
        "EVERSPAN_LIMITS_UNPOLLED_TASK_WAIT_MS_MAX": "0",
        "EVERSPAN_LIMITS_LINE_STALL_MS_MAX": "0",
    }
    with own, contextlib.closing(Shop(own.address, workflows=[Steps], activities=[act])) as shop:
        limits, steps = Limits(own.http), [["do", "cut", {"after": "never"}]]
        limits.set(1, task_queue=QUEUE)
        for waiters, id in enumerate(["holder", "waiter"]):
            shop.do(shop.client.start_workflow(Steps.run, steps, id=id, task_queue=QUEUE))
            limits.await_gate(1, waiters, task_queue=QUEUE)
        until(lambda: "hold its permits: activity 1 of holder" in page("waiter"))
        assert "is stalled;" not in page("holder")

        options = {"task_queue": QUEUE, "start_to_close_timeout": timedelta(hours=1)}
        shop.do(shop.client.start_activity("cut", {}, id="alone", **options))
        limits.await_gate(1, 2, task_queue=QUEUE)
        for path, part in [
            ("activities/alone", tab.locator(".head")),
            ("activities", tab.get_by_role("row", name="alone")),
            ("workflows", tab.get_by_role("row", name="waiter")),
        ]:
            tab.goto(f"http://{own.http}/ui/default/{path}")
            expect(part).to_contain_text("is stalled;", timeout=30_000)
        # A line without places stands on purpose.
        limits.set(0, task_queue=QUEUE)
        expect(part).to_contain_text("which has none", timeout=30_000)
        tab.goto("about:blank")


def test_a_form_keeps_places_that_changed_meanwhile(shown: Process, tab: Page) -> None:
    """Unless the reader edits them."""
    limits = Limits(shown.http)
    number = limits.set(1, task_queue="stopped")
    tab.goto(f"{LIMITS}/{number}/change")
    limits.set(0, task_queue="stopped")
    field(tab, "Reason").fill("only the reason")
    press(tab, "Save")
    expect(tab.locator("main")).to_contain_text("only the reason")
    expect(tab.locator("#head")).to_contain_text("None may start")
    tab.goto(f"{LIMITS}/{number}/change")
    field(tab, "Permits").fill("4")
    press(tab, "Save")
    expect(tab.locator("#head")).to_contain_text("At most 4")
    limits.remove(task_queue="stopped")
    gone = requests.get(f"http://{shown.http}{LIMITS}/{number}", timeout=30).text
    assert f"There is no concurrency limit {number}." in gone and "retention" not in gone


def test_a_rate_on_an_activity_type(shown: Process, shop: Shop, tab: Page) -> None:
    tab.goto(f"{LIMITS}/new")
    field(tab, "Applies to").select_option("activity-type")
    press(tab, "Create")
    expect(tab.get_by_role("alert")).to_contain_text(["activity type is", "permits or a rate is"])
    field(tab, "Task queue or type").fill("check_fraud")
    field(tab, "Count permits for").select_option("fairness")
    field(tab, "Rate").fill("often")
    press(tab, "Create")
    expect(tab.get_by_role("alert")).to_contain_text(["such as 100/1m"])
    field(tab, "Rate").fill("1/1d")
    field(tab, KEEP).select_option("newest")
    press(tab, "Create")
    expect(tab.locator("main")).to_contain_text("Only a limit on workflows")
    field(tab, KEEP).select_option("all")
    press(tab, "Create")
    expect(tab.locator("#head")).to_contain_text("At most 1 start per 1d for each key")

    for name, usage in ("prompt", "1 start in the last period"), ("delayed", "period, next in 2"):
        shop.start(name, priority=Priority(fairness_key="acme"))
        expect(tab.locator("#keys")).to_contain_text(usage, timeout=30_000)
    tab.goto(f"{WORKFLOWS}/delayed")
    line = "check_fraud waits for the rate limit of acme (1 start per 1d), starts in about 2"
    expect(tab.locator("#work")).to_contain_text(line, timeout=30_000)
    expect(tab.locator("main")).not_to_contain_text("Stuck")
    tab.locator("#work").get_by_role("link", name="acme").click()
    expect(tab.locator("#head")).to_contain_text("1 start in the last period, next in 2")
    Limits(shown.http).remove(activity_type="check_fraud", by_fairness_key=True)


def test_a_form_changes_the_rate_and_debounce_only_if_edited(shown: Process, tab: Page) -> None:
    limits, scope = Limits(shown.http), {"workflow_type": "Sync"}
    form = f"{LIMITS}/{limits.set(1, **scope)}/change"
    tab.goto(form)
    rate = {"starts": 5, "period_ms": 1000}
    limits.call("SetConcurrencyLimit", scope=scope, rate=rate, keep_newest=True)
    field(tab, "Permits").fill("2")
    press(tab, "Save")
    head = tab.locator("#head")
    expect(head).to_contain_text("At most 2 at a time and 5 starts per 1s. Keeps the newest run")
    for old, new, keep, rule in [
        ("5/1s", "9/m", "all", "At most 2 at a time and 9 starts per 1m. Set"),
        ("9/1m", "", "newest", "At most 2 at a time. Keeps the newest run"),
    ]:
        tab.goto(form)
        expect(field(tab, "Rate")).to_have_value(old)
        field(tab, "Rate").fill(new)
        field(tab, KEEP).select_option(keep)
        press(tab, "Save")
        expect(head).to_contain_text(rule)
    limits.remove(**scope)


def test_a_form_sets_several_rates_and_those_of_a_key(shown: Process, tab: Page) -> None:
    limits, scope = Limits(shown.http), {"activity_type": "ask", "by_fairness_key": True}
    form = f"{LIMITS}/{limits.set(1, **scope)}/change"
    tab.goto(form)
    field(tab, "Rate per key").fill("100000/day, 500/min")
    field(tab, "Rates of single keys").fill("gold = 2000/min")
    press(tab, "Save")
    expect(tab.locator("#head")).to_contain_text("500 starts per 1m and 100000 starts per 1d")
    expect(tab.locator("#overrides")).to_contain_text("gold2000/1m")
    tab.goto(form)
    field(tab, "Rates of single keys").fill("")
    press(tab, "Save")
    expect(tab.locator("#overrides")).to_be_hidden()
    limits.remove(**scope)


def test_debounce_asks_before_it_terminates(shown: Process, shop: Shop, tab: Page) -> None:
    for name in "xyz":
        shop.do(shop.client.start_workflow("Remind", id=name, task_queue="reminders"))
    tab.goto(f"{LIMITS}/new")
    field(tab, "Applies to").select_option("workflows")
    field(tab, "Task queue or type").fill("Remind")
    field(tab, KEEP).select_option("newest")
    press(tab, "Create")
    consent = tab.get_by_label("Terminate 2 runs that have not begun")
    expect(consent).not_to_be_checked()
    assert "Remind" not in str(Limits(shown.http).all())
    consent.check()
    press(tab, "Create")
    expect(tab.locator("#head")).to_contain_text("Keeps the newest run")
    Limits(shown.http).remove(workflow_type="Remind")
