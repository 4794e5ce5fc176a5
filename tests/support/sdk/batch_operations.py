"""Starts batch operations and waits for their results."""

from __future__ import annotations

import asyncio
from typing import Any

from temporalio.api.batch.v1 import (
    BatchOperationSignal,
)
from temporalio.api.enums.v1 import (
    BatchOperationState,
)
from temporalio.api.workflowservice.v1 import (
    DescribeBatchOperationRequest,
    DescribeBatchOperationResponse,
    StartBatchOperationRequest,
)
from temporalio.client import Client, WorkflowHandle

from helpers import kinds
from support.polling import eventually

RUNNING = BatchOperationState.BATCH_OPERATION_STATE_RUNNING
COMPLETED = BatchOperationState.BATCH_OPERATION_STATE_COMPLETED
SIGNAL = BatchOperationSignal(signal="add", identity="tester")


async def start(client: Client, name: str, job: str, **fields: Any) -> str:
    """Starts a job over the runs of a name, unless the fields name others."""
    job_id = f"{name}-{job}"
    if not {"executions", "target_executions"} & fields.keys():
        fields.setdefault("visibility_query", f"WorkflowId STARTS_WITH '{name}'")
    request = StartBatchOperationRequest(
        namespace=client.namespace, job_id=job_id, reason="tested", **fields
    )
    await client.workflow_service.start_batch_operation(request)
    return job_id


async def described(client: Client, job_id: str) -> DescribeBatchOperationResponse:
    """A job as it stands."""
    request = DescribeBatchOperationRequest(namespace=client.namespace, job_id=job_id)
    return await client.workflow_service.describe_batch_operation(request)


async def ended(client: Client, job_id: str) -> DescribeBatchOperationResponse:
    """A job once it is over."""

    async def over() -> DescribeBatchOperationResponse | None:
        job = await described(client, job_id)
        return job if job.state != RUNNING else None

    return await eventually(over, f"the end of {job_id}", timeout=60)


async def done(client: Client, name: str, job: str, count: int, **fields: Any) -> None:
    """Runs a job to its end, which must have worked for so many executions."""
    over = await ended(client, await start(client, name, job, **fields))
    counts = (over.total_operation_count, over.complete_operation_count)
    assert (over.state, *counts, over.failure_operation_count) == (COMPLETED, count, count, 0)


async def counted(handles: list[WorkflowHandle], kind: str) -> list[int]:
    """How many events of a type each run has."""
    return [each.count(kind) for each in await asyncio.gather(*map(kinds, handles))]
