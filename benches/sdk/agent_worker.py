"""The workflows of agent_run.py. As a program, it is the agent's worker: ADDRESS TEXT_FILE."""

import asyncio
import sys
from datetime import timedelta
from pathlib import Path

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.runtime import Runtime, TelemetryConfig
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

NAMESPACE, QUEUE = "agents", "q"
TIMEOUT = timedelta(seconds=10)


@workflow.defn
class Agent:
    """Sends its whole conversation with each model call."""

    @workflow.run
    async def run(self, conversation: str, calls: int, growth: int) -> int:
        for _ in range(calls):
            conversation += await workflow.execute_activity(
                "model", args=[conversation, growth], start_to_close_timeout=TIMEOUT
            )
        return len(conversation)


@activity.defn
async def step() -> None:
    pass


@workflow.defn
class Neighbor:
    @workflow.run
    async def run(self) -> None:
        await workflow.execute_activity(step, start_to_close_timeout=TIMEOUT)


async def work(address: str, text: str) -> None:
    @activity.defn
    async def model(conversation: str, growth: int) -> str:
        await asyncio.sleep(0.1)
        print(len(conversation), flush=True)
        return text[len(conversation) :][:growth]

    # The SDK would warn of each large payload, on the output that agent_run.py reads.
    runtime = Runtime(telemetry=TelemetryConfig(logging=None))
    client = await Client.connect(address, namespace=NAMESPACE, runtime=runtime)
    await Worker(
        client,
        task_queue=QUEUE,
        workflows=[Agent],
        activities=[model],
        workflow_runner=UnsandboxedWorkflowRunner(),
        debug_mode=True,
    ).run()


if __name__ == "__main__":
    asyncio.run(work(sys.argv[1], Path(sys.argv[2]).read_text()))
