"""Batch operations: each kind over a query or a list, at a rate, stopped, and across a crash."""

from __future__ import annotations

import asyncio
from datetime import timedelta
from typing import Any, AsyncIterator

from google.protobuf.empty_pb2 import Empty
from google.protobuf.field_mask_pb2 import FieldMask
from temporalio import activity, workflow
from temporalio.api.activity.v1 import ActivityOptions
from temporalio.api.batch.v1 import (
    BatchOperationCancellation,
    BatchOperationDeletion,
    BatchOperationReset,
    BatchOperationResetActivities,
    BatchOperationTermination,
    BatchOperationUnpauseActivities,
    BatchOperationUpdateActivityOptions,
    BatchOperationUpdateWorkflowExecutionOptions,
)
from temporalio.api.common.v1 import Execution, Priority, ResetOptions
from temporalio.api.enums.v1 import (
    BatchOperationState,
    BatchOperationType,
    ExecutionType,
    ResetReapplyExcludeType,
)
from temporalio.api.workflow.v1 import WorkflowExecutionOptions
from temporalio.api.workflowservice.v1 import (
    ListBatchOperationsRequest,
    PauseActivityRequest,
    StopBatchOperationRequest,
)
from temporalio.client import Client, WorkflowExecutionStatus
from temporalio.common import RetryPolicy
from temporalio.service import RPCStatusCode

from helpers import await_event, execution, working
from support.polling import eventually
from support.rpcs import raises_status
from support.sdk.batch_operations import (
    COMPLETED,
    SIGNAL,
    counted,
    described,
    done,
    ended,
    start,
)

FAILED = BatchOperationState.BATCH_OPERATION_STATE_FAILED
DOZENS = 30


@workflow.defn
class Gathers:
    """Gathers signals until it is told to end."""

    def __init__(self) -> None:
        self.count = 0
        self.done = False

    @workflow.run
    async def run(self) -> int:
        await workflow.wait_condition(lambda: self.done)
        return self.count

    @workflow.signal
    def add(self) -> None:
        self.count += 1

    @workflow.signal
    def end(self) -> None:
        self.done = True


@activity.defn
async def stubborn() -> None:
    """Never works."""
    raise RuntimeError("not today")


@workflow.defn
class Stubborn:
    """Waits for an activity that fails each time."""

    @workflow.run
    async def run(self) -> None:
        await workflow.execute_activity(
            stubborn,
            start_to_close_timeout=timedelta(seconds=10),
            retry_policy=RetryPolicy(initial_interval=timedelta(hours=1)),
        )


async def started(client: Client, name: str, count: int, kind: Any = Gathers) -> list:
    """So many runs, whose workflow IDs begin with the name."""
    ids = [f"{name}-{number:03}" for number in range(count)]
    return await asyncio.gather(
        *(client.start_workflow(kind.run, id=id, task_queue=name) for id in ids)
    )


async def stop(client: Client, job_id: str) -> None:
    """Stops a job."""
    request = StopBatchOperationRequest(namespace=client.namespace, job_id=job_id, reason="enough")
    await client.workflow_service.stop_batch_operation(request)


async def test_signal_cancel_update_terminate_delete(client: Client, name: str) -> None:
    """One job after the other on the same runs, over a query."""
    runs = await started(client, name, DOZENS)
    other = await client.start_workflow(Gathers.run, id=f"other-{name}", task_queue=name)
    await done(client, name, "signal", DOZENS, signal_operation=SIGNAL)
    assert await counted(runs, "WORKFLOW_EXECUTION_SIGNALED") == [1] * DOZENS
    cancel = BatchOperationCancellation(identity="tester")
    await done(client, name, "cancel", DOZENS, cancellation_operation=cancel)
    assert await counted(runs, "WORKFLOW_EXECUTION_CANCEL_REQUESTED") == [1] * DOZENS
    update = BatchOperationUpdateWorkflowExecutionOptions(
        workflow_execution_options=WorkflowExecutionOptions(priority=Priority(priority_key=1)),
        update_mask=FieldMask(paths=["priority"]),
    )
    await done(client, name, "update", DOZENS, update_workflow_options_operation=update)
    assert await counted(runs, "WORKFLOW_EXECUTION_OPTIONS_UPDATED") == [1] * DOZENS

    terminate = BatchOperationTermination(identity="tester")
    await done(client, name, "terminate", DOZENS, termination_operation=terminate)
    for run in runs:
        last = [event async for event in run.fetch_history_events()][-1]
        terminated = last.workflow_execution_terminated_event_attributes
        assert (terminated.reason, terminated.identity) == ("tested", "tester")
    # Only open ones are looked for, unless it is to delete or to reset.
    await done(client, name, "again", 0, termination_operation=terminate)
    delete = BatchOperationDeletion(identity="tester")
    await done(client, name, "delete", DOZENS, deletion_operation=delete)
    left = [w async for w in client.list_workflows(f"WorkflowId STARTS_WITH '{name}'")]
    assert left == []
    assert await counted([other], "WORKFLOW_EXECUTION_SIGNALED") == [0]
    await other.terminate()


async def test_reset(client: Client, name: str) -> None:
    """Open runs go on in others, each reset once, with what was signalled to them or without."""
    async with working(client, name, [Gathers]):
        runs = await started(client, name, DOZENS)
        await asyncio.gather(*(await_event(run, "WORKFLOW_TASK_COMPLETED") for run in runs))
        await asyncio.gather(*(run.signal(Gathers.add) for run in runs))
        first = ResetOptions(first_workflow_task=Empty())
        reset = BatchOperationReset(identity="tester", options=first)
        await done(client, name, "reset", DOZENS, reset_operation=reset)
        latest = [client.get_workflow_handle(run.id) for run in runs]
        for old, new in zip(runs, latest, strict=False):
            described = await new.describe()
            assert described.run_id != old.first_execution_run_id
            assert described.status == WorkflowExecutionStatus.RUNNING
        assert await counted(latest, "WORKFLOW_EXECUTION_SIGNALED") == [1] * DOZENS

        signals = ResetReapplyExcludeType.RESET_REAPPLY_EXCLUDE_TYPE_SIGNAL
        # The task that ended with the reset before: the signal came after it.
        before = ResetOptions(workflow_task_id=4, reset_reapply_exclude_types=[signals])
        reset = BatchOperationReset(options=before)
        query = f"WorkflowId STARTS_WITH '{name}' AND ExecutionStatus = 'Running'"
        await done(client, name, "bare", DOZENS, reset_operation=reset, visibility_query=query)
        assert await counted(latest, "WORKFLOW_EXECUTION_SIGNALED") == [0] * DOZENS
        await asyncio.gather(*(run.signal(Gathers.end) for run in latest))
        assert await asyncio.gather(*(run.result() for run in latest)) == [0] * DOZENS


async def test_activities(client: Client, name: str) -> None:
    """Activities are given other options, reset, and unpaused by their type."""
    count = 12
    async with working(client, name, [Stubborn], [stubborn]):
        runs = await started(client, name, count, Stubborn)

        async def all_are(check: Any, what: str) -> None:
            async def reached() -> bool:
                each = await asyncio.gather(*(run.describe() for run in runs))
                pending = [d.raw_description.pending_activities for d in each]
                return all(len(p) == 1 and check(p[0]) for p in pending)

            await eventually(reached, what)

        await all_are(lambda a: a.attempt == 2, "the first attempts failed")
        options = BatchOperationUpdateActivityOptions(
            match_all=True,
            activity_options=ActivityOptions(heartbeat_timeout=timedelta(seconds=7)),
            update_mask=FieldMask(paths=["heartbeat_timeout"]),
        )
        await done(client, name, "options", count, update_activity_options_operation=options)
        seven = timedelta(seconds=7)
        await all_are(
            lambda a: a.activity_options.heartbeat_timeout.ToTimedelta() == seven, "other options"
        )
        # The next attempt would be in an hour.
        reset = BatchOperationResetActivities(type="stubborn")
        await done(client, name, "reset", count, reset_activities_operation=reset)
        await all_are(lambda a: a.attempt == 2 and not a.paused, "another first attempt")

        for run in runs[:5]:
            pause = PauseActivityRequest(
                namespace=client.namespace, execution=execution(run), type="stubborn"
            )
            await client.workflow_service.pause_activity(pause)
        none = BatchOperationUnpauseActivities(type="other")
        await done(client, name, "none", 0, unpause_activities_operation=none)
        unpause = BatchOperationUnpauseActivities(type="stubborn", reset_attempts=True)
        await done(client, name, "unpause", 5, unpause_activities_operation=unpause)
        await all_are(lambda a: not a.paused, "none is paused")
        terminate = BatchOperationTermination()
        await done(client, name, "end", count, termination_operation=terminate)


async def test_a_list_of_executions(client: Client, name: str) -> None:
    """A job over executions that are named, more than fit into a page; one is not there."""
    runs = await started(client, name, 3)
    workflow_type = ExecutionType.EXECUTION_TYPE_WORKFLOW
    targets = [Execution(type=workflow_type, business_id=f"no-{n}") for n in range(2)]
    targets += [Execution(type=workflow_type, business_id=run.id) for run in runs]
    fields = {"signal_operation": SIGNAL, "target_executions": targets}
    await done(client, name, "named", 5, **fields)
    assert await counted(runs, "WORKFLOW_EXECUTION_SIGNALED") == [1, 1, 1]
    job = await described(client, f"{name}-named")
    assert list(job.executions) == targets
    signalled = BatchOperationType.BATCH_OPERATION_TYPE_SIGNAL_WORKFLOW
    assert (job.operation_type, job.identity, job.reason) == (signalled, "tester", "tested")
    with raises_status(RPCStatusCode.ALREADY_EXISTS):
        await start(client, name, "named", **fields)
    await asyncio.gather(*(run.terminate() for run in runs))


async def test_stop_and_list(client: Client, name: str) -> None:
    """A stop ends a job in its middle; so many may run at once, and each is listed."""
    runs = await started(client, name, DOZENS)
    fields = {"signal_operation": SIGNAL, "max_operations_per_second": 4.0}
    job_id = await start(client, name, "slow", **fields)

    async def some() -> bool:
        return (await described(client, job_id)).complete_operation_count > 0

    await eventually(some, "some are signalled")
    await stop(client, job_id)
    over = await ended(client, job_id)
    assert over.state == FAILED and over.HasField("close_time")
    signalled = sum(await counted(runs, "WORKFLOW_EXECUTION_SIGNALED"))
    assert 0 < signalled < DOZENS

    async def all_counted() -> bool:
        return (await described(client, job_id)).complete_operation_count == signalled

    await eventually(all_counted, "what was done is counted")
    with raises_status(RPCStatusCode.NOT_FOUND):
        await stop(client, job_id)
    with raises_status(RPCStatusCode.INVALID_ARGUMENT):
        await start(client, name, "bad", termination_operation={}, visibility_query="No = 1")

    async def listed(size: int) -> AsyncIterator[Any]:
        token = b""
        while True:
            request = ListBatchOperationsRequest(
                namespace=client.namespace, page_size=size, next_page_token=token
            )
            page = await client.workflow_service.list_batch_operations(request)
            assert len(page.operation_info) <= size
            for job in page.operation_info:
                yield job
            token = page.next_page_token
            if not token:
                return

    states = {job.job_id: job.state async for job in listed(1)}
    assert states[job_id] == FAILED
    assert states == {job.job_id: job.state async for job in listed(1000)}
    assert sum(await counted(runs, "WORKFLOW_EXECUTION_SIGNALED")) == signalled
    await asyncio.gather(*(run.terminate() for run in runs))


async def test_so_many_at_once(durable_server) -> None:
    """More jobs than may run are refused until one is over."""
    client = await Client.connect(durable_server.address)
    await started(client, "run", 3)
    fields = {"signal_operation": SIGNAL, "max_operations_per_second": 0.01}
    jobs = [await start(client, "run", str(number), **fields) for number in range(5)]
    with raises_status(RPCStatusCode.RESOURCE_EXHAUSTED):
        await start(client, "run", "more", **fields)
    await stop(client, jobs[0])
    await start(client, "run", "more", **fields)


async def test_a_crash_in_the_middle(durable_server) -> None:
    """The job goes on after `kill -9`, and nobody is signalled twice."""
    client = await Client.connect(durable_server.address)
    runs = await started(client, "run", 2 * DOZENS)
    fields = {"signal_operation": SIGNAL, "max_operations_per_second": 15.0}
    job_id = await start(client, "run", "signal", **fields)

    for least in (5, 35):

        async def some() -> bool:
            return sum(await counted(runs, "WORKFLOW_EXECUTION_SIGNALED")) >= least

        await eventually(some, f"{least} are signalled")
        durable_server.restart()
        client = await Client.connect(durable_server.address)
        runs = [client.get_workflow_handle(run.id) for run in runs]
    over = await ended(client, job_id)
    counts = (over.complete_operation_count, over.failure_operation_count)
    assert (over.state, *counts) == (COMPLETED, len(runs), 0)
    assert await counted(runs, "WORKFLOW_EXECUTION_SIGNALED") == [1] * len(runs)
