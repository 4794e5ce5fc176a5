"""Runs in every state: how a release leaves them, and what later builds must read from its data.

`recovery/make_released.py` writes that data to `released/COMMIT.tar.xz`, and what the release
itself read to `released/COMMIT.json`.
"""

from __future__ import annotations

import asyncio
import hashlib
import pathlib
from datetime import timedelta
from typing import Any

from temporalio import activity, workflow
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.workflowservice.v1 import (
    DescribeWorkflowExecutionRequest,
    GetWorkflowExecutionHistoryRequest,
    RegisterNamespaceRequest,
    UpdateNamespaceRequest,
)
from temporalio.client import (
    Client,
    Schedule,
    ScheduleActionStartWorkflow,
    ScheduleIntervalSpec,
    ScheduleSpec,
    WorkflowFailureError,
)
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

HERE = pathlib.Path(__file__).resolve().parent / "released"
QUEUE = "released"
# Nothing is to happen by itself after the build is gone.
FOREVER = timedelta(days=36_500)
# In a page with others, in one of its own, in many, and close to the limit of a payload.
SIZES = (10, 3_000, 30_000, 300_000, 1_900_000)


@activity.defn
async def never_works() -> None:
    raise ApplicationError("not yet")


@workflow.defn
class Echo:
    """Gives back what it is given."""

    @workflow.run
    async def run(self, text: str) -> str:
        await workflow.sleep(0.01)
        if text == "fail":
            raise ApplicationError("as asked")
        return text


@workflow.defn
class Waits:
    """Waits for a signal, as some way to wait has it."""

    def __init__(self) -> None:
        self.signals: list[str] = []

    @workflow.signal
    def tell(self, text: str) -> None:
        self.signals.append(text)

    @workflow.update
    async def ask(self, text: str) -> int:
        self.signals.append(text)
        return len(self.signals)

    @workflow.run
    async def run(self, how: str) -> list[str]:
        if how == "anew":
            workflow.continue_as_new("signal")
        if how == "child":
            await workflow.start_child_workflow(
                Waits.run, "signal", id=f"{workflow.info().workflow_id}-child"
            )
        if how == "activity":
            await workflow.execute_activity(
                never_works,
                start_to_close_timeout=timedelta(seconds=9),
                retry_policy=RetryPolicy(initial_interval=FOREVER),
            )
        if how == "timer":
            await workflow.sleep(FOREVER)
        await workflow.wait_condition(lambda: "end" in self.signals)
        return self.signals


def text(size: int) -> str:
    """Unlike any other, and small when compressed."""
    return f"{size} " * (size // (len(str(size)) + 1))


def worker(client: Client) -> Worker:
    return Worker(
        client,
        task_queue=QUEUE,
        workflows=[Echo, Waits],
        activities=[never_works],
        workflow_runner=UnsandboxedWorkflowRunner(),
    )


async def fill(client: Client) -> None:
    """Leaves runs in every state."""
    keep = UpdateNamespaceRequest(namespace="default")
    keep.config.workflow_execution_retention_ttl.FromTimedelta(FOREVER)
    await client.workflow_service.update_namespace(keep)
    request = RegisterNamespaceRequest(namespace="another")
    request.workflow_execution_retention_period.FromSeconds(86_400)
    await client.workflow_service.register_namespace(request)
    kept: dict[str, Any] = {"task_queue": QUEUE}
    async with worker(client):
        for size in SIZES:
            await client.execute_workflow(Echo.run, text(size), id=f"done-{size}", **kept)
        try:
            await client.execute_workflow(Echo.run, "fail", id="failed", **kept)
        except WorkflowFailureError:
            pass
        for how in ("signal", "anew", "child", "activity", "timer"):
            handle = await client.start_workflow(Waits.run, how, id=f"waits-{how}", **kept)
            await handle.execute_update(Waits.ask, "asked")
            await handle.signal(Waits.tell, text(30_000))
        ended = [
            await client.start_workflow(Waits.run, "signal", id=f"ended-{n}", **kept)
            for n in range(3)
        ]
        await ended[0].cancel()
        await ended[1].terminate("as asked")
        await ended[2].signal(Waits.tell, "end")
        await ended[2].result()
        await client.start_workflow(
            Waits.run, "signal", id="late", execution_timeout=timedelta(seconds=1), **kept
        )
        await asyncio.sleep(1.5)
    for size in SIZES:
        await client.start_workflow(Echo.run, text(size), id=f"new-{size}", **kept)
    action = ScheduleActionStartWorkflow(Echo.run, "scheduled", id="scheduled", **kept)
    every = ScheduleSpec(intervals=[ScheduleIntervalSpec(every=FOREVER)])
    await client.create_schedule("schedule", Schedule(action=action, spec=every))


async def look(client: Client) -> dict[str, Any]:
    """What a client reads: each run, its state, and its whole history."""
    found: dict[str, Any] = {}
    async for run in client.list_workflows():
        execution = WorkflowExecution(workflow_id=run.id, run_id=run.run_id)
        events, token = hashlib.sha256(), b""
        count = 0
        while True:
            page = await client.workflow_service.get_workflow_execution_history(
                GetWorkflowExecutionHistoryRequest(
                    namespace="default", execution=execution, next_page_token=token
                )
            )
            for event in page.history.events:
                count += 1
                events.update(event.SerializeToString(deterministic=True))
            token = page.next_page_token
            if not token:
                break
        described = await client.workflow_service.describe_workflow_execution(
            DescribeWorkflowExecutionRequest(namespace="default", execution=execution)
        )
        found[f"{run.id} {run.run_id}"] = {
            "status": run.status.name if run.status else None,
            "events": count,
            "history": events.hexdigest(),
            "activities": len(described.pending_activities),
            "children": len(described.pending_children),
        }
    schedule = await client.get_schedule_handle("schedule").describe()
    found["schedule"] = schedule.schedule.spec.intervals[0].every.total_seconds()
    return found


async def go_on(client: Client) -> None:
    """Runs that wait for a worker or for a signal end as they should."""
    async with worker(client):
        for size in SIZES:
            assert await client.get_workflow_handle(f"new-{size}").result() == text(size)
        for how in ("signal", "child"):
            handle = client.get_workflow_handle(f"waits-{how}")
            await handle.signal(Waits.tell, "end")
            assert await handle.result() == ["asked", text(30_000), "end"]
