"""Families of workflows, and a check of the filters that find them."""

from __future__ import annotations

import asyncio

from temporalio import workflow
from temporalio.client import Client, WorkflowExecution

from helpers import working


@workflow.defn
class Family:
    @workflow.run
    async def run(self, depth: int) -> None:
        """Has a child that ends, and one that stays open."""
        if depth > 0:
            own = workflow.info().workflow_id
            abandon = workflow.ParentClosePolicy.ABANDON
            await workflow.start_child_workflow(
                "Open", id=f"{own}-open", task_queue="nobody", parent_close_policy=abandon
            )
            await workflow.execute_child_workflow(Family.run, depth - 1, id=f"{own}-child")


async def start_families(client: Client, name: str) -> None:
    """Adds two families of three generations, and closes a child that an earlier one left open."""
    async for run in client.list_workflows("ExecutionStatus = 'Running'", limit=1):
        await client.get_workflow_handle(run.id).terminate()
    async with working(client, name, [Family], max_cached_workflows=0):
        ids = [f"{name}-{n}" for n in range(2)]
        await asyncio.gather(
            *(client.execute_workflow(Family.run, 2, id=i, task_queue=name) for i in ids)
        )


async def assert_found_by_ancestors_and_start(client: Client) -> None:
    """Lists and counts agree with the list of all executions. Nothing may change meanwhile."""
    everything = [run async for run in client.list_workflows()]
    children = [run for run in everything if run.parent_id]
    assert children

    def of(run: WorkflowExecution) -> dict[str, str | None]:
        return {
            "ParentWorkflowId": run.parent_id,
            "ParentRunId": run.parent_run_id,
            "RootWorkflowId": run.root_id,
            "RootRunId": run.root_run_id,
        }

    wanted = {}
    for child in (children[0], children[len(children) // 2], children[-1]):
        for name, value in of(child).items():
            wanted[f"{name} = '{value}'"] = [r for r in everything if of(r)[name] == value]
        at = child.start_time
        wanted[f"StartTime <= '{at.isoformat()}'"] = [r for r in everything if r.start_time <= at]
        wanted[f"StartTime > '{at.isoformat()}'"] = [r for r in everything if r.start_time > at]
    for query, runs in wanted.items():
        listed = [run.run_id async for run in client.list_workflows(query)]
        assert listed == [run.run_id for run in runs], query
        assert (await client.count_workflows(query)).count == len(runs), query
