"""Readers of a workflow stream never use up the updates that an approval needs."""

from __future__ import annotations

from pathlib import Path

import pytest
from temporalio import workflow
from temporalio.api.workflowservice import v1 as api
from temporalio.client import Client, WorkflowUpdateStage
from temporalio.contrib.workflow_streams import WorkflowStream
from temporalio.service import RetryConfig, RPCError

from harness import process
from helpers import working

pytestmark = pytest.mark.everspan

POLL = "__temporal_workflow_stream_poll"


@workflow.defn
class Agent:
    @workflow.init
    def __init__(self) -> None:
        self.stream = WorkflowStream()

    @workflow.run
    async def run(self) -> None:
        await workflow.wait_condition(lambda: False)

    @workflow.update
    async def hang(self, _: dict) -> None:
        await workflow.wait_condition(lambda: False)

    @workflow.update
    def approve(self) -> str:
        return "approved"

    @workflow.query
    def is_there(self) -> bool:
        return True


async def fill(client: Client, name: str, count: int, refusal: str) -> None:
    """The workflow accepts so many updates, whose callers leave, and the next is refused."""
    send = client.get_workflow_handle("agent").start_update
    for _ in range(count):
        await send(name, {}, wait_for_stage=WorkflowUpdateStage.ACCEPTED)
    with pytest.raises(RPCError, match=refusal):
        await send(name, {}, wait_for_stage=WorkflowUpdateStage.ACCEPTED)


@pytest.mark.parametrize(
    ("in_flight_max", "total_max", "polls", "refusal"),
    [(10, 2000, 10, "in-flight"), (100, 20, 19, "total number")],
)
@pytest.mark.parametrize("is_reset", [False, True])
async def test_readers_who_left(
    tmp_path: Path, in_flight_max: int, total_max: int, polls: int, refusal: str, is_reset: bool
) -> None:
    server = process(tmp_path)
    server.environment = {
        "EVERSPAN_LIMITS_UPDATES_IN_FLIGHT_MAX": str(in_flight_max),
        "EVERSPAN_LIMITS_UPDATES_MAX": str(total_max),
        "EVERSPAN_LIMITS_SUGGEST_CONTINUE_AS_NEW_UPDATES": "18",
    }
    with server:
        client = await Client.connect(server.address, retry_config=RetryConfig(max_retries=1))
        async with working(client, "q", [Agent]):
            await client.start_workflow(Agent.run, id="agent", task_queue="q")
            agent = client.get_workflow_handle("agent")
            await fill(client, POLL, polls, refusal)
            if is_reset:
                reset = api.ResetWorkflowExecutionRequest(
                    namespace="default",
                    workflow_execution={"workflow_id": "agent"},
                    workflow_task_finish_event_id=4,
                    request_id="once",
                )
                await client.workflow_service.reset_workflow_execution(reset)
                await agent.query(Agent.is_there)
            assert await agent.execute_update(Agent.approve) == "approved"
            await fill(client, "hang", min(in_flight_max, total_max - polls - 1), refusal)
