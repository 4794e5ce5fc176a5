"""The SDK's workflow streams as live text."""

from __future__ import annotations

import base64
from typing import Any, Iterator

import pytest
from playwright.sync_api import Locator, Page, expect
from temporalio import workflow
from temporalio.contrib.workflow_streams import WorkflowStream, WorkflowStreamClient
from temporalio.converter import PayloadConverter
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

from shop import Shop
from support.harness import Process

pytestmark = pytest.mark.encrypted

LIST = "/ui/default/workflows"
PATIENCE = 30_000
WORDS = [f"wörd{n} " for n in range(24)] + ["<img src=x>"]


@workflow.defn
class Agent:
    @workflow.init
    def __init__(self) -> None:
        self.stream = WorkflowStream()
        self.is_approved = False

    @workflow.run
    async def run(self) -> None:
        self.stream.topic("status").publish("thinking")
        await workflow.wait_condition(lambda: self.is_approved)
        self.stream.topic("status").publish({"order": 9007199254740993123})

    @workflow.update
    def approve(self) -> None:
        self.is_approved = True


@pytest.fixture(scope="module")
def shop(shown: Process) -> Iterator[Shop]:
    runner = UnsandboxedWorkflowRunner()
    own = Shop(shown.address, queue="agents", workflows=[Agent], workflow_runner=runner)
    yield own
    own.close()


def topic(tab: Page, name: str) -> Locator:
    return tab.locator(".topic", has=tab.locator("b", has_text=name)).locator(".data")


def test_words_appear_as_they_are_published(shop: Shop, tab: Page) -> None:
    """Each appears once, though a subscriber's polls repeat it. The page itself polls never."""

    async def say(words: list[str]) -> None:
        async with WorkflowStreamClient.create(shop.client, "agent") as stream:
            for word in words:
                stream.topic("answer").publish(word)
                await stream.flush()
                await anext(stream.subscribe(from_offset=WORDS.index(word) + 1))

    agent = shop.do(shop.client.start_workflow(Agent.run, id="agent", task_queue="agents"))
    tab.goto(f"{LIST}/agent")
    expect(topic(tab, "status")).to_have_text("thinking", timeout=PATIENCE)
    for start, end in ((0, 3), (3, len(WORDS))):
        shop.do(say(WORDS[start:end]))
        expect(topic(tab, "answer")).to_have_text("".join(WORDS[:end]), timeout=PATIENCE)
    shop.do(agent.execute_update(Agent.approve))
    status = 'thinking {"order": 9007199254740993123}'
    expect(topic(tab, "status")).to_have_text(status, timeout=PATIENCE)
    events = shop.do(agent.fetch_history()).events
    accepted = "workflow_execution_update_accepted_event_attributes"
    assert len(events) > 100 and sum(e.HasField(accepted) for e in events) == len(WORDS) + 1

    rows = ["Completed", "Update completed", "Update accepted", "Stream", "Started"]
    expect(tab.locator("#events td.sub:visible")).to_have_text(rows, timeout=PATIENCE)
    expect(tab.locator("#events tr", has_text="Update completed")).to_contain_text("approve")
    expect(tab.locator("#timeline")).not_to_contain_text("__temporal")
    tab.locator("#events").get_by_role("link", name="events").click()
    expect(tab.locator("tr.open")).to_contain_text("next_offset")
    tab.get_by_label("Show each item").check()
    expect(topic(tab, "answer")).to_contain_text('"wörd0 " "wörd1 "')


def test_without_a_worker_and_with_bad_batches(shop: Shop, tab: Page) -> None:
    def batch(sequence: int, value: Any) -> dict[str, Any]:
        data = base64.b64encode(PayloadConverter.default.to_payload(value).SerializeToString())
        items = [{"topic": "answer", "data": data.decode()}]
        return {"items": items, "publisher_id": "p", "sequence": sequence}

    alone = shop.do(shop.client.start_workflow(Agent.run, id="alone", task_queue="nobody"))
    broken = {"items": [None, {"topic": "broken", "data": "Cv8="}]}
    long = "o" * 300
    for sent in (batch(1, "Hell"), batch(1, "Hell"), 7, broken, batch(2, {"delta": f"{long} "})):
        shop.do(alone.signal("__temporal_workflow_stream_publish", sent))
    shop.do(alone.terminate())
    tab.goto(f"{LIST}/alone")
    expect(topic(tab, "answer")).to_have_text(f"Hell{long}", timeout=PATIENCE)
    expect(topic(tab, "broken")).to_have_text("An item that is not a payload")
    for remark in ("Not shown: 1 message", "No worker returned the stream"):
        expect(tab.locator("#stream")).to_contain_text(remark, timeout=PATIENCE)


def test_a_closed_run_that_nobody_read(shop: Shop, tab: Page) -> None:
    agent = shop.do(shop.client.start_workflow(Agent.run, id="unread", task_queue="agents"))
    shop.do(agent.execute_update(Agent.approve))
    shop.do(agent.result())
    tab.goto(f"{LIST}/unread")
    status = 'thinking {"order": 9007199254740993123}'
    expect(topic(tab, "status")).to_have_text(status, timeout=PATIENCE)


def test_the_events_of_pydantic_ai_appear_as_text(shop: Shop, tab: Page) -> None:
    text = {"part_kind": "text", "content": "Reading "}
    events = [
        {"event_kind": "part_start", "part": text},
        {"event_kind": "final_result", "tool_name": None},
        {"event_kind": "part_delta", "delta": {"part_delta_kind": "text", "content_delta": "it."}},
        {"event_kind": "part_end", "part": text},
        {"event_kind": "function_tool_call", "part": {"tool_name": "search", "args": {"page": 1}}},
    ]
    payloads = (PayloadConverter.default.to_payload(one).SerializeToString() for one in events)
    items = [{"topic": "words", "data": base64.b64encode(one).decode()} for one in payloads]
    run = shop.do(shop.client.start_workflow(Agent.run, id="pydantic", task_queue="nobody"))
    shop.do(run.signal("__temporal_workflow_stream_publish", {"items": items}))
    shop.do(run.terminate())
    tab.goto(f"{LIST}/pydantic")
    shown = 'Reading it. → search({"page":1})'
    expect(topic(tab, "words")).to_have_text(shown, timeout=PATIENCE)


def test_words_after_the_last_poll_appear_without_a_worker(shop: Shop, tab: Page) -> None:
    """The workflow has published to the same topic, so polls have as many items as signals."""

    async def say() -> None:
        async with WorkflowStreamClient.create(shop.client, "cut-off") as stream:
            runner = UnsandboxedWorkflowRunner()
            async with Worker(
                shop.client, task_queue="brief", workflows=[Agent], workflow_runner=runner
            ):
                handle = await shop.client.start_workflow(
                    Agent.run, id="cut-off", task_queue="brief"
                )
                await anext(stream.subscribe())
                stream.topic("status").publish(" of an answer.")
                await stream.flush()
                await anext(stream.subscribe(from_offset=1))
            stream.topic("status").publish(" The end.")
        await handle.terminate()

    shop.do(say())
    tab.goto(f"{LIST}/cut-off")
    expect(topic(tab, "status")).to_have_text("thinking of an answer. The end.", timeout=PATIENCE)
