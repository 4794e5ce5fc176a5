"""Support tickets: the two that have waited longest, and the one that was closed last."""

import asyncio

from temporalio import workflow
from temporalio.client import Client
from temporalio.envconfig import ClientConfig
from temporalio.worker import Worker

TASK_QUEUE = "tickets"


@workflow.defn
class TicketWorkflow:
    def __init__(self) -> None:
        self.is_resolved = False

    @workflow.run
    async def run(self) -> None:
        await workflow.wait_condition(lambda: self.is_resolved)

    @workflow.signal
    def resolve(self) -> None:
        self.is_resolved = True


async def main() -> None:
    config = ClientConfig.load_client_connect_config()
    config.setdefault("target_host", "127.0.0.1:7233")
    client = await Client.connect(**config)
    async with Worker(client, task_queue=TASK_QUEUE, workflows=[TicketWorkflow]):
        tickets = [
            await client.start_workflow(TicketWorkflow.run, id=f"ticket-{n}", task_queue=TASK_QUEUE)
            for n in range(1, 5)
        ]
        query = "WorkflowType = 'TicketWorkflow' AND ExecutionStatus = 'Running' ORDER BY StartTime"
        async for run in client.list_workflows(query, limit=2):
            print(f"Waiting longest: {run.id}")

        for ticket in reversed(tickets):
            await ticket.signal(TicketWorkflow.resolve)
            await ticket.result()
        query = "WorkflowType = 'TicketWorkflow' ORDER BY CloseTime DESC"
        async for run in client.list_workflows(query, limit=1):
            print(f"Closed last: {run.id}")


if __name__ == "__main__":
    asyncio.run(main())
