"""A batch job acts once on each workflow, whichever run it is in by then."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from families import Ward
from raw_worker import RawWorker, command
from temporalio.api.batch.v1 import (
    BatchOperationCancellation,
    BatchOperationDeletion,
    BatchOperationReset,
    BatchOperationTermination,
)
from temporalio.api.workflowservice.v1 import SignalWorkflowExecutionRequest
from temporalio.client import Client
from temporalio.common import WorkflowIDConflictPolicy
from temporalio.service import RPCStatusCode

from helpers import await_event, working
from support.harness import process
from support.polling import eventually
from support.rpcs import raises_status
from support.sdk.batch_operations import SIGNAL, counted, described, done, ended, start

pytestmark = pytest.mark.everspan

PAGE = 100
RESET = BatchOperationReset(options={"first_workflow_task": {}})


async def continued_during_job(
    client: Client, name: str, only_old: bool = False, **operation: Any
) -> list[str]:
    """One workflow is last on the job's first page, and one is not listed yet."""
    ids = [f"{name}-{number}" for number in range(PAGE + 1)]
    for id in ids[:2]:
        await client.start_workflow(
            Ward.run, id=id, task_queue=name, start_signal="hear", start_signal_args=["continue"]
        )
    await asyncio.gather(
        *(client.start_workflow(Ward.run, id=id, task_queue="nobody") for id in ids[2:])
    )
    if only_old:
        operation["visibility_query"] = (
            f"WorkflowId STARTS_WITH '{name}' AND ExecutionStatus = 'Running' AND StartTime < NOW()"
        )
    job = await start(client, name, "job", max_operations_per_second=40, **operation)

    async def has_listed() -> bool:
        return (await described(client, job)).total_operation_count > 0

    await eventually(has_listed, "the first page")
    async with working(client, name, [Ward]):
        over = await ended(client, job)
    assert (over.complete_operation_count, over.failure_operation_count) == (len(ids), 0)
    return ids[:2]


async def test_a_deletion_follows_continue_as_new(client: Client, name: str) -> None:
    running = f"WorkflowId STARTS_WITH '{name}' AND ExecutionStatus = 'Running'"
    await continued_during_job(
        client, name, visibility_query=running, deletion_operation=BatchOperationDeletion()
    )
    assert (await client.count_workflows(running)).count == 0


@pytest.mark.parametrize(
    ("operation", "event"),
    [
        ({"signal_operation": SIGNAL}, "SIGNALED"),
        ({"signal_operation": SIGNAL, "only_old": True}, "SIGNALED"),
        ({"cancellation_operation": BatchOperationCancellation()}, "CANCEL_REQUESTED"),
        ({"termination_operation": BatchOperationTermination()}, "TERMINATED"),
    ],
    ids=["signal", "the next run does not match", "cancel", "terminate"],
)
async def test_a_job_follows_continue_as_new(
    client: Client, name: str, operation: dict[str, Any], event: str
) -> None:
    for id in await continued_during_job(client, name, **operation):
        listed = client.list_workflows(f"WorkflowId = '{id}'")
        runs = [client.get_workflow_handle(id, run_id=run.run_id) async for run in listed]
        assert sum(await counted(runs, f"WORKFLOW_EXECUTION_{event}")) == 1 + (event == "SIGNALED")


async def test_a_job_resets_only_the_latest_run(client: Client, name: str) -> None:
    replace = WorkflowIDConflictPolicy.TERMINATE_EXISTING
    async with working(client, name, [Ward]):
        for _ in range(3):
            latest = await client.start_workflow(
                Ward.run, id=name, task_queue=name, id_conflict_policy=replace
            )
            await await_event(latest, "WORKFLOW_TASK_COMPLETED")
    runs = f"WorkflowId = '{name}'"
    earlier = f"{runs} AND ExecutionStatus = 'Terminated'"
    over = await ended(
        client,
        await start(client, name, "earlier", visibility_query=earlier, reset_operation=RESET),
    )
    assert (over.complete_operation_count, over.failure_operation_count) == (0, 1)
    assert (await client.count_workflows(runs)).count == 3

    await done(client, name, "all", 1, visibility_query=runs, reset_operation=RESET)
    assert (await client.count_workflows(runs)).count == 4
    assert (await latest.describe()).raw_info.first_run_id == latest.first_execution_run_id


async def test_the_signal_of_a_job_spares_another_chain(client: Client, name: str) -> None:
    first = await client.start_workflow(Ward.run, id=name, task_queue=name)
    await first.terminate()
    await client.start_workflow(Ward.run, id=name, task_queue=name)
    control = f"everspan-if-first-run:{first.first_execution_run_id}"
    request = SignalWorkflowExecutionRequest(
        namespace=client.namespace,
        workflow_execution={"workflow_id": name},
        signal_name="s",
        control=control,
    )
    with raises_status(RPCStatusCode.NOT_FOUND):
        await client.workflow_service.signal_workflow_execution(request)


async def test_a_new_leader_counts_a_continued_workflow_once(durable_server) -> None:
    client = await Client.connect(durable_server.address)
    for number in range(12):
        await client.start_workflow(Ward.run, id=f"run-{number}", task_queue="nobody")
    first = await client.start_workflow(
        Ward.run, id="run-top", task_queue="q", start_signal="hear", start_signal_args=["continue"]
    )
    job = await start(client, "run", "job", max_operations_per_second=3, signal_operation=SIGNAL)
    async with working(client, "q", [Ward]):
        run = client.get_workflow_handle(first.id, run_id=first.result_run_id)
        await await_event(run, "WORKFLOW_EXECUTION_CONTINUED_AS_NEW")

    async def has_saved() -> bool:
        return (await described(client, job)).complete_operation_count > 0

    await eventually(has_saved, "the job's progress")
    durable_server.restart()
    over = await ended(await Client.connect(durable_server.address), job)
    assert (over.complete_operation_count, over.failure_operation_count) == (13, 0)


@pytest.mark.long
@pytest.mark.parametrize(
    "operation",
    [
        {"signal_operation": SIGNAL},
        {"cancellation_operation": BatchOperationCancellation()},
        {"reset_operation": RESET},
    ],
    ids=["signal", "cancel", "reset"],
)
async def test_a_job_counts_once_beyond_its_memory(tmp_path, operation: dict[str, Any]) -> None:
    """A job remembers 1,000 pages. It lists the newest workflow first."""
    server = process(tmp_path, tmp_path / "data")
    server.environment = {
        "EVERSPAN_LIMITS_VISIBILITY_PAGE_EXECUTIONS_MAX": "1",
        "EVERSPAN_LIMITS_BATCH_EXECUTIONS_PER_SECOND_MAX": "200",
    }
    with server:
        client = await Client.connect(server.address)
        had, missed = RawWorker(client, "run-had"), RawWorker(client, "run-missed")
        again = command("continue_as_new_workflow_execution")

        async def fill(numbers: range) -> None:
            for number in numbers:
                await client.start_workflow("Any", id=f"run-{number}", task_queue="nobody")

        await missed.start()
        await fill(range(300))
        await had.start()
        await had.decide(again)
        await had.decide()
        await fill(range(300, 1_300))
        job = await start(client, "run", "job", **operation)

        async def has_passed() -> bool:
            now = await described(client, job)
            return now.complete_operation_count + now.failure_operation_count > 1_000

        await eventually(has_passed, "the job's first pages", timeout=120)
        await had.decide(again)
        await missed.decide(again)
        assert not (await described(client, job)).HasField("close_time")
        assert (await ended(client, job)).total_operation_count == 1_302
