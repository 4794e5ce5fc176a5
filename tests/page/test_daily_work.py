"""Ending an activity by hand, and search attributes in the start form and the list."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import timedelta

import pytest
from playwright.sync_api import Page, expect
from temporalio import activity, workflow
from temporalio.client import WorkflowFailureError
from temporalio.worker import UnsandboxedWorkflowRunner

from shop import Shop
from support.conversations import cli
from support.harness import Process

pytestmark = pytest.mark.everspan

LIST = "/ui/default/workflows"
PATIENCE = 30_000


@activity.defn
async def review() -> str:
    activity.raise_complete_async()


@workflow.defn
class Reviewed:
    @workflow.run
    async def run(self) -> str:
        return await workflow.execute_activity(review, start_to_close_timeout=timedelta(hours=1))


@pytest.fixture(scope="module")
def shop(shown: Process) -> Iterator[Shop]:
    runner = UnsandboxedWorkflowRunner()
    own = Shop(
        shown.address,
        queue="reviews",
        workflows=[Reviewed],
        activities=[review],
        workflow_runner=runner,
    )
    yield own
    own.close()


def open_form(shop: Shop, tab: Page, button: str) -> None:
    shop.do(shop.client.start_workflow(Reviewed.run, id=button, task_queue="reviews"))
    tab.goto(f"{LIST}/{button}")
    tab.locator("#timeline").get_by_role("link", name="review").first.click(timeout=PATIENCE)
    tab.locator("#step").get_by_role("link", name=button).click(timeout=PATIENCE)


def test_complete(shop: Shop, tab: Page) -> None:
    open_form(shop, tab, "Complete")
    tab.get_by_label("Result").fill("fine")
    tab.get_by_role("button", name="Complete").click()
    expect(tab.get_by_role("alert")).to_contain_text("Invalid JSON")
    tab.get_by_label("Result").fill('"fine"')
    tab.get_by_role("button", name="Complete").click()
    assert shop.do(shop.client.get_workflow_handle("Complete").result()) == "fine"


def test_fail(shop: Shop, tab: Page) -> None:
    open_form(shop, tab, "Fail")
    tab.get_by_label("Reason").fill("not fine")
    tab.get_by_role("button", name="Fail").click()
    with pytest.raises(WorkflowFailureError) as raised:
        shop.do(shop.client.get_workflow_handle("Fail").result())
    assert raised.value.cause.cause.message == "not fine"


def test_a_start_sets_attributes_that_the_list_shows(shown: Process, tab: Page) -> None:
    for name, kind in (("Buyer", "Keyword"), ("Tier", "Int")):
        cli(shown, "operator", "search-attribute", "create", "--name", name, "--type", kind)
    tab.goto("/ui/default/start")
    tab.locator("form.ask summary").click()
    typed = {
        "Workflow type": "T",
        "Task queue": "q",
        "Workflow ID": "tagged",
        "Buyer": "<b>Ann",
        "Tier": "x",
    }
    for label, text in typed.items():
        tab.get_by_label(label, exact=True).fill(text)
    tab.get_by_role("button", name="Start").click()
    expect(tab.get_by_role("alert")).to_contain_text("Tier cannot be “x”")
    tab.get_by_label("Tier").fill("3")
    tab.get_by_role("button", name="Start").click()
    expect(tab.locator("h1")).to_contain_text("tagged")
    tab.goto(f"{LIST}?query=Tier=3")
    for name in ("Buyer", "Tier"):
        tab.get_by_text("Columns").click()
        tab.get_by_role("link", name=f"Show {name}").click()
    tab.locator("#states").get_by_role("link", name="Running").click()
    tab.get_by_role("link", name="Started").click()
    expect(tab.locator("td.attribute")).to_have_text(["<b>Ann", "3"])
    tab.get_by_text("Columns").click()
    tab.get_by_role("link", name="Hide Buyer").click()
    expect(tab.locator("th.attribute")).to_have_text(["Tier"])
    tab.set_viewport_size({"width": 1366, "height": 768})
    tab.goto(f"{LIST}?query=Tier=3&columns=Buyer,Tier,TaskQueue,RunId")
    expect(tab.locator("th.attribute")).to_have_count(4)
    assert tab.locator("td.lead").evaluate("cell => cell.offsetWidth") >= 170
    assert tab.evaluate("document.documentElement.scrollWidth") == 1366
