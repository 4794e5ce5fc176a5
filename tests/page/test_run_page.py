"""What someone who debugs a run needs: its failure, its steps, its children, and local times."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, timedelta, timezone

import pytest
from playwright.sync_api import Browser, Locator, Page, expect
from temporalio import activity, workflow
from temporalio.client import WorkflowFailureError, WorkflowUpdateFailedError
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError

from shop import Shop
from support.harness import Process
from support.polling import until

LIST = "/ui/default/workflows"
QUEUE = "checkout"
HOUR = timedelta(hours=1)
NO_CARRIER = "no carrier serves <b>" + "Harbour Road 7, " * 20


@activity.defn
async def charge(order: dict[str, int]) -> str:
    if activity.info().attempt < 3:
        raise TimeoutError(f"the bank was silent in attempt {activity.info().attempt}")
    return "receipt-9"


@activity.defn
async def ship(parcel: int) -> str:
    if parcel % 20 == 7:
        raise ApplicationError(NO_CARRIER, type="NoCarrier", non_retryable=True)
    return f"label-{parcel}"


@workflow.defn(sandboxed=False)
class Invoice:
    @workflow.run
    async def run(self, customer: str) -> str:
        return "invoice-3"


@workflow.defn(sandboxed=False)
class Checkout:
    @workflow.run
    async def run(self, retry_seconds: float) -> None:
        policy = RetryPolicy(initial_interval=timedelta(seconds=retry_seconds))
        await workflow.execute_activity(
            charge, {"cents": 1250}, start_to_close_timeout=HOUR, retry_policy=policy
        )
        await workflow.execute_child_workflow(Invoice.run, "c-20418")
        await workflow.execute_local_activity(ship, 1, start_to_close_timeout=HOUR)
        await workflow.sleep(0.01)
        await workflow.execute_activity(ship, 7, start_to_close_timeout=HOUR)

    @workflow.update
    def discount(self, percent: int) -> None:
        raise ApplicationError("too late for a discount")


@workflow.defn(sandboxed=False)
class Parcels:
    @workflow.run
    async def run(self) -> None:
        steps = [workflow.start_activity(ship, n, start_to_close_timeout=HOUR) for n in range(41)]
        await asyncio.gather(*steps, return_exceptions=True)


@pytest.fixture(scope="module")
def shop(shown: Process) -> Iterator[Shop]:
    """A worker, and its failed workflow "order"."""
    work = {"workflows": [Checkout, Invoice, Parcels], "activities": [charge, ship]}
    own = Shop(shown.address, queue=QUEUE, identity="worker-3", **work)
    with suppress(WorkflowFailureError):
        own.do(own.client.execute_workflow(Checkout.run, 0.01, id="order", task_queue=QUEUE))
    yield own
    own.close()


def open_step(tab: Page, name: str) -> Locator:
    link = tab.locator("#timeline").get_by_role("link", name=name)
    link.click()
    expect(link).to_have_attribute("aria-expanded", "true")
    return tab.locator("#step")


def value(panel: Locator, name: str) -> Locator:
    return panel.locator(f"dt:text-is('{name}') + dd")


def expect_readable(tab: Page, part: str, text: str) -> None:
    """The stack trace in this part is wide, not cut off, and can be copied."""
    trace = tab.locator(f"{part} .stack pre")
    expect(trace).to_contain_text(text)
    shown, needed = trace.evaluate("box => [box.clientWidth, box.scrollWidth]")
    assert shown > 1000 and needed <= shown
    tab.context.grant_permissions(["clipboard-read", "clipboard-write"])
    tab.locator(part).get_by_label("Copy stack trace").click()
    expect(trace).to_contain_text("test_run_page.py")
    paste = "(navigator.clipboard ?? window.hiddenClipboard).readText()"
    until(lambda: tab.evaluate(paste) == trace.text_content(), "the stack trace is copied")


@pytest.mark.encrypted
def test_a_failed_run_and_its_steps(shop: Shop, tab: Page) -> None:
    tab.goto(f"{LIST}/order?step=1")
    expect_readable(tab, "#facts", NO_CARRIER)
    expect(tab.locator("#step")).to_have_count(0)

    panel = open_step(tab, "charge")
    expect(panel.locator("h2")).to_have_text(["Input", "Result", "Last error", "Earlier attempts"])
    expect(panel.locator("pre")).to_contain_text(["1250", "receipt-9", "silent in attempt 2"])
    expect(value(panel, "Attempts")).to_have_text("3")
    expect(value(panel, "Worker")).to_have_text("worker-3")
    tab.reload()
    expect_readable(tab, "#step", "silent in attempt 2")

    open_step(tab, "local activity")
    expect(panel.locator("pre")).to_contain_text(["Not recorded", "label-1"])
    open_step(tab, "timer")
    expect(value(panel, "Status")).to_have_text("Fired")
    open_step(tab, "ship activity")
    expect(panel.locator("h2")).to_have_text(["Input", "Failure"])
    expect(panel).to_contain_text(NO_CARRIER)
    tab.set_viewport_size({"width": 390, "height": 844})
    assert tab.evaluate("document.documentElement.scrollWidth") <= 390
    tab.locator("#timeline").get_by_role("link", expanded=True).click()
    expect(panel).to_have_count(0)


def test_an_open_step_updates_live(shop: Shop, tab: Page) -> None:
    handle = shop.do(shop.client.start_workflow(Checkout.run, 3600, id="open", task_queue=QUEUE))
    tab.goto(f"{LIST}/open")
    # Over plain HTTP, other hosts than localhost lack this API.
    tab.evaluate(
        "window.hiddenClipboard = navigator.clipboard; delete Navigator.prototype.clipboard"
    )
    tab.locator("#work").get_by_text("Stack trace").click()
    expect_readable(tab, "#work", "silent in attempt 1")
    panel = open_step(tab, "charge")
    expect(value(panel, "Status")).to_have_text("Waiting to retry")
    expect(value(panel, "Attempt")).to_have_text("2")
    expect(panel.locator("pre")).to_contain_text(["1250", "None yet", "silent in attempt 1"])

    with pytest.raises(WorkflowUpdateFailedError):
        shop.do(handle.execute_update(Checkout.discount, 15))
    shop.do(handle.terminate())
    expect(value(panel, "Status")).to_have_text("Unfinished when the workflow closed")
    open_step(tab, "discount")
    expect(value(panel, "Status")).to_have_text("Failed")
    expect(panel.locator("pre")).to_contain_text(["15", "too late for a discount"])


def test_a_row_of_many_steps_opens_at_its_first_failure(shop: Shop, tab: Page) -> None:
    shop.do(shop.client.execute_workflow(Parcels.run, id="parcels", task_queue=QUEUE))
    tab.goto(f"{LIST}/parcels")
    panel = open_step(tab, "41 times, 2 failed")
    expect(panel.locator(".pages span")).to_have_text("8 of 41")
    for button, parcel in ("Next failure", "27"), ("Next", "28"), ("Previous", "27"):
        panel.get_by_role("link", name=button, exact=True).click()
        expect(panel.locator("pre").first).to_have_text(parcel)


def test_children_have_a_type_and_can_be_hidden(shop: Shop, tab: Page) -> None:
    tab.goto(f"{LIST}/order")
    panel = open_step(tab, "Invoice")
    expect(panel.locator("pre")).to_contain_text(["c-20418", "invoice-3"])
    expect(tab.locator("#events tr", has_text="Child completed")).to_contain_text("Invoice")
    value(panel, "Workflow ID").get_by_role("link").click()
    expect(tab.locator("#head")).to_contain_text("Executions / Invoice")

    tab.goto(f"{LIST}?query=WorkflowId = 'order' OR WorkflowType = 'Invoice'")
    expect(tab.locator("td.kind")).to_have_text(["Checkout", "Invoice"])
    tab.get_by_label("Hide child workflows").click()
    expect(tab.locator("td.kind")).to_have_text(["Checkout"])
    expect(tab.locator("#states a").first).to_have_text("All1")
    tab.locator("#states").get_by_role("link", name="Completed").click()
    expect(tab.locator(".note")).to_contain_text("Child workflows are hidden")
    tab.wait_for_load_state("domcontentloaded")
    tab.get_by_label("Hide child workflows").click()
    expect(tab.locator("td.kind")).to_have_text(["Invoice"])


def test_the_example_in_the_search_box_works(shop: Shop, tab: Page) -> None:
    answers = {"workflows": "order", "activities": "No activity", "operations": "No Nexus"}
    for kind, answer in answers.items():
        tab.goto(f"/ui/default/{kind}")
        box = tab.get_by_role("searchbox")
        box.fill((box.get_attribute("placeholder") or "").split("filter: ")[1])
        box.press("Enter")
        expect(tab.locator("h1")).to_have_text("Search results")
        expect(tab.locator("td.lead, .note")).to_contain_text([answer])


def test_times_are_local_unless_utc_is_chosen(shown: Process, shop: Shop, browser: Browser) -> None:
    handle = shop.do(shop.client.start_workflow("Idle", id="idle", task_queue="nobody"))

    def expect_times(zone: timezone, name: str) -> None:
        events = shop.do(handle.fetch_history()).events
        times = [event.event_time.ToDatetime(UTC).astimezone(zone) for event in events]
        clocks = [f"{at:%H:%M:%S.%f}"[:-3] for at in reversed(times)]
        expect(tab.locator("#events time")).to_have_text(clocks)
        expect(tab.locator(".ruler .broad text").first).to_have_text(f"{times[0]:%H:%M:%S}")
        full = f"{times[0].day} {times[0]:%b %Y, %H:%M:%S} {name}"
        expect(tab.locator("#facts time").first).to_have_attribute("title", full)

    with browser.new_page(timezone_id="Pacific/Marquesas") as tab:
        tab.goto(f"http://{shown.http}{LIST}/idle")
        # Its event and the timeline arrive as live updates.
        shop.do(handle.signal("wake"))
        expect_times(timezone(-timedelta(hours=9, minutes=30)), "UTC-9:30")
        tab.get_by_label("Times in UTC").check()
        expect_times(UTC, "UTC")
        tab.reload()
        expect_times(UTC, "UTC")
