"""A workflow that loads a task queue with activities, and its worker."""

from __future__ import annotations

import uuid
from datetime import timedelta

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.common import RetryPolicy
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

# Tasks a second that one partition is for: few enough for any machine, and more than one workflow
# of one step has.
BUSY = 2
ran: list[tuple[str, int, int]] = []


@activity.defn
async def note(number: int) -> int:
    info = activity.info()
    ran.append((info.workflow_id or "", number, info.attempt))
    return number + 1


@workflow.defn
class Count:
    @workflow.run
    async def run(self, steps: int) -> int:
        count = 0
        for _ in range(steps):
            count = await workflow.execute_activity(
                note,
                count,
                start_to_close_timeout=timedelta(seconds=5),
                retry_policy=RetryPolicy(initial_interval=timedelta(milliseconds=100)),
            )
        return count


def worker(client: Client, queue: str) -> Worker:
    return Worker(
        client,
        task_queue=queue,
        workflows=[Count],
        activities=[note],
        identity=str(uuid.uuid4()),
        # Those would not come by the queue.
        disable_eager_activity_execution=True,
        workflow_runner=UnsandboxedWorkflowRunner(),
    )
