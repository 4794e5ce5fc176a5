"""The page of a run with long step names, retries and a large history."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from datetime import timedelta

import pytest
from playwright.sync_api import Page, expect
from temporalio import activity, workflow
from temporalio.exceptions import ApplicationError
from temporalio.worker import UnsandboxedWorkflowRunner

from shop import Shop
from support.conversations import cli, words
from support.harness import Process
from support.polling import until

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


AGENTS = ["Planner", "Coder", "Reviewer", "Tester"]


@activity.defn
async def model(messages: list[dict[str, str]]) -> str:
    return "done"


@workflow.defn
class Team:
    @workflow.run
    async def run(self, prompts: list[str], has_summaries: bool) -> None:
        conversations = [[{"role": "system", "content": prompt}] for prompt in prompts]
        for turn in range(1, 13):
            for name, messages in zip(AGENTS, conversations, strict=True):
                messages.append({"role": "user", "content": f"<b>Task {turn} for {name}."})
                summary, timeout = name if has_summaries else None, timedelta(seconds=60)
                await workflow.execute_activity(
                    model, messages, summary=summary, start_to_close_timeout=timeout
                )


@pytest.fixture(scope="module")
def shop(shown: Process) -> Iterator[Shop]:
    runner = UnsandboxedWorkflowRunner()
    own = Shop(
        shown.address,
        queue="tools",
        workflows=[Tools, Team],
        activities=[call_tool, model],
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


@pytest.mark.parametrize("has_summaries", [True, False])
def test_model_call_shows_what_is_new_since_the_same_agents_call(
    codec: object, shop: Shop, tab: Page, has_summaries: bool
) -> None:
    if codec:
        pytest.skip("the server cannot compare encrypted inputs")
    name, prompts = f"team-{has_summaries}", [words(n, 200_000) for n in range(4)]
    run = shop.client.execute_workflow(
        Team.run, args=[prompts, has_summaries], id=name, task_queue="tools"
    )
    shop.do(run)
    tab.goto(f"{LIST}/{name}")
    expect(tab.locator("#timeline li > a > b")).to_have_text(AGENTS if has_summaries else ["model"])
    tab.locator("#timeline li > a").nth(1 if has_summaries else 0).click()
    expect(tab.locator("#timeline .member")).to_have_count(10)
    expect(tab.locator("#step")).to_contain_text("Task 1 for")
    tab.get_by_role("link", name="No. 3" if has_summaries else "No. 10").click()
    new = tab.locator("#step .changes > pre")
    expect(new).to_contain_text("<b>Task 3 for Coder.")
    expect(new).not_to_contain_text("Task 1")
    expect(tab.locator("#step .changes summary")).to_have_text("200 kB unchanged")
    assert len(tab.content()) < 150_000

    tab.context.grant_permissions(["clipboard-read", "clipboard-write"])
    tab.locator("#step").get_by_label("Copy input").click()
    copied = until(lambda: tab.evaluate("navigator.clipboard.readText()"), "the input is copied")
    assert json.loads(copied)[0]["content"] == prompts[1]
    tab.evaluate("navigator.clipboard.writeText('')")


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
