"""Starts, migrates, finishes and deletes workflows whose ID is on both servers."""

from __future__ import annotations

from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.workflowservice.v1 import DeleteWorkflowExecutionRequest
from temporalio.client import Client

from movable import QUEUE, Waits
from pair import Pair
from support.moving.clients import clients, only, workers
from support.polling import eventually


async def signal_with_start(client: Client, name: str, word: str) -> None:
    await client.start_workflow(
        Waits.run, id=name, task_queue=QUEUE, start_signal="hear", start_signal_args=[word]
    )


async def moved(pair: Pair, name: str) -> tuple[Client, Client]:
    """Moves a workflow that has heard "first"."""
    old, new = await clients(pair)
    await signal_with_start(old, name, "first")
    assert pair.run(*only(name))["verified"] == 1
    return old, new


async def finish(client: Client, name: str) -> list[str]:
    handle = client.get_workflow_handle(name)
    async with workers(client):
        await handle.signal("hear", "end")
        return await handle.result()


async def delete(client: Client, name: str) -> None:
    await client.workflow_service.delete_workflow_execution(
        DeleteWorkflowExecutionRequest(
            namespace=client.namespace, workflow_execution=WorkflowExecution(workflow_id=name)
        )
    )

    async def is_gone() -> bool:
        return (await client.count_workflows(f"WorkflowId = '{name}'")).count == 0

    await eventually(is_gone, "the workflow is deleted")
