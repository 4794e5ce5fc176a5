"""The page of a run with long step names, retries and a large history."""

from __future__ import annotations

import os
from collections.abc import Iterator
from datetime import timedelta

import pytest
from playwright.sync_api import Page, expect
from temporalio import activity, workflow
from temporalio.exceptions import ApplicationError
from temporalio.worker import UnsandboxedWorkflowRunner

from shop import Shop
from support.conversations import cli
from support.harness import Process

pytestmark = pytest.mark.everspan

LIST = "/ui/default/workflows"
TOOL = "agent__researcher__toolset__web__call_tool"
PATIENCE = 30_000


@activity.defn(name=TOOL)
async def call_tool(failures: int) -> None:
    if (attempt := activity.info().attempt) <= failures:
        raise ApplicationError(f"<b>error {attempt}", next_retry_delay=timedelta(milliseconds=1))


@workflow.defn
class Tools:
    @workflow.run
    async def run(self) -> None:
        for tool, failures in (("search", 6), ("fetch", 0)):
            await workflow.execute_activity(
                TOOL,
                failures,
                summary=f"call tool: {tool}",
                start_to_close_timeout=timedelta(seconds=60),
            )


@pytest.fixture(scope="module")
def shop(shown: Process) -> Iterator[Shop]:
    runner = UnsandboxedWorkflowRunner()
    own = Shop(
        shown.address,
        queue="tools",
        workflows=[Tools],
        activities=[call_tool],
        workflow_runner=runner,
    )
    yield own
    own.close()


def test_tools_can_be_told_apart_and_keep_their_first_error(
    codec: object, shop: Shop, tab: Page
) -> None:
    shop.do(shop.client.execute_workflow(Tools.run, id="tools", task_queue="tools"))
    tab.goto(f"{LIST}/tools")
    expect(tab.locator("#timeline li > a > b")).to_have_text(
        ["call tool: search", "call tool: fetch"]
    )
    tab.get_by_role("link", name="call tool: search").first.click()
    errors = ["(encoded message)" if codec else f"<b>error {n}" for n in (1, 4, 5, 6)]
    expect(tab.locator(".attempts p.fail")).to_have_text(errors)
    expect(tab.locator(".attempts")).to_contain_text("2 more, not kept")


def test_a_run_near_its_limit_and_beyond(shown: Process, shop: Shop, tab: Page) -> None:
    cli(shown, "limits", "set", "-n", "default", "--history-bytes", "1MiB", "--yes")
    start = shop.client.start_workflow("Chat", os.urandom(900_000), id="chat", task_queue="nobody")
    handle = shop.do(start)
    tab.goto(LIST)
    expect(tab.locator("#why")).to_contain_text("Workflow chat has used 85%", timeout=PATIENCE)
    tab.goto(f"{LIST}/chat")
    expect(tab.locator("#limit")).to_contain_text("--namespace default --history-bytes 2MiB")
    with pytest.raises(Exception, match="history size exceeds limit"):
        shop.do(handle.signal("more", os.urandom(200_000)))
    cli(shown, "limits", "clear", "-n", "default", "--yes")
    tab.get_by_role("link", name="Retry from the point of failure").click(timeout=PATIENCE)
    expect(tab.locator("main")).to_contain_text("Raise that limit first")
    tab.get_by_role("button", name="Retry").click()
    expect(tab.get_by_role("link", name="Signal or update")).to_be_visible(timeout=PATIENCE)
