"""A Pydantic AI agent that streams its words, and publishes only after a person approves.

python researcher.py work       # the worker; kill it at any time, and start it again
python researcher.py ask tides  # starts or rejoins the run "research-tides", and prints its words
everspan workflow signal -w research-tides --name approve

Its model is a fake that searches SEARCHES times (3 by default), so it needs no API key.
"""

import asyncio
import json
import os
import sys
from collections.abc import AsyncIterator
from datetime import timedelta

from temporalio import workflow
from temporalio.client import Client
from temporalio.common import WorkflowIDConflictPolicy
from temporalio.envconfig import ClientConfig
from temporalio.worker import Worker

with workflow.unsafe.imports_passed_through():
    from pydantic_ai import Agent, DeferredToolRequests, DeferredToolResults, UsageLimits
    from pydantic_ai.durable_exec.temporal import (
        AgentEventStream,
        PydanticAIPlugin,
        PydanticAIWorkflow,
        TemporalDurability,
    )
    from pydantic_ai.messages import (
        ModelMessage,
        PartDeltaEvent,
        PartStartEvent,
        TextPart,
        TextPartDelta,
    )
    from pydantic_ai.models.function import AgentInfo, DeltaToolCall, FunctionModel

TASK_QUEUE = "research"


async def fake_model(
    messages: list[ModelMessage], _: AgentInfo
) -> AsyncIterator[str | dict[int, DeltaToolCall]]:
    """Replace FunctionModel below with a real model's name, such as "openai:gpt-5"."""
    turn, searches = len(messages) // 2, int(os.environ.get("SEARCHES", "3"))
    if turn < searches:
        text = f"Reading source {turn + 1}."
        call = DeltaToolCall("search", json.dumps({"page": turn + 1}))
    elif turn == searches:
        text, call = "The report needs your approval.", DeltaToolCall("publish", "{}")
    else:
        text, call = "The report is published.", None
    for word in text.split():
        yield f"{word} "
    if call:
        yield {1: call}


durability = TemporalDurability(
    event_stream_topic="words",
    # After a crash, a call that was running is repeated when this time has passed.
    activity_config={"start_to_close_timeout": timedelta(seconds=10)},
)
agent = Agent(
    FunctionModel(stream_function=fake_model, model_name="fake"),
    name="researcher",
    output_type=[str, DeferredToolRequests],
    capabilities=[durability],
)


@agent.tool_plain
async def search(page: int) -> str:
    """Returns a page of search results. Every later model call contains it again."""
    print(f"searched page {page}", flush=True)
    return " ".join(
        f"Finding {page}.{n} has the value {page * n * 7919 % 10007}." for n in range(300)
    )


@agent.tool_plain(requires_approval=True)
async def publish() -> str:
    """Publishes the report."""
    print("published", flush=True)
    return "published"


@workflow.defn
class Research(PydanticAIWorkflow):
    __pydantic_ai_agents__ = (agent,)

    def __init__(self) -> None:
        self.events = AgentEventStream(drain_timeout=timedelta(seconds=5))
        self.is_approved = False

    @workflow.signal
    def approve(self) -> None:
        self.is_approved = True

    @workflow.run
    async def run(self, topic: str) -> str:
        unlimited = UsageLimits(request_limit=None)
        async with self.events:
            result = await agent.run(f"Write a report on {topic}.", usage_limits=unlimited)
            while isinstance(result.output, DeferredToolRequests):
                workflow.set_current_details("Waiting for the signal `approve`")
                await workflow.wait_condition(
                    lambda: self.is_approved, timeout=timedelta(days=7), timeout_summary="approval"
                )
                self.is_approved = False
                approvals = {call.tool_call_id: True for call in result.output.approvals}
                result = await agent.run(
                    message_history=result.all_messages(),
                    deferred_tool_results=DeferredToolResults(approvals=approvals),
                    usage_limits=unlimited,
                )
        return str(result.output)


async def ask(client: Client, topic: str) -> None:
    """Prints the agent's words until it needs an approval."""
    handle = await client.start_workflow(
        Research.run,
        topic,
        id=f"research-{topic}",
        task_queue=TASK_QUEUE,
        id_conflict_policy=WorkflowIDConflictPolicy.USE_EXISTING,
    )
    async for event in durability.stream_agent_events(client, handle):
        if isinstance(event, PartStartEvent) and isinstance(event.part, TextPart):
            print(f"\n{event.part.content}", end="", flush=True)
        elif isinstance(event, PartDeltaEvent) and isinstance(event.delta, TextPartDelta):
            print(event.delta.content_delta, end="", flush=True)
    print(f"\nTo approve: everspan workflow signal -w {handle.id} --name approve")


async def main(arguments: list[str]) -> None:
    config = ClientConfig.load_client_connect_config()
    config.setdefault("target_host", "127.0.0.1:7233")
    config["plugins"] = [PydanticAIPlugin()]
    client = await Client.connect(**config)
    match arguments:
        case ["work"]:
            await Worker(client, task_queue=TASK_QUEUE, workflows=[Research]).run()
        case ["ask", topic]:
            await ask(client, topic)
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1:]))
