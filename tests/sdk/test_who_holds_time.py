"""Time that is skipped, while several use it: tests that await results together, activities, and
clients that go.

What works one after the other works together. Real time passes for work, and for nothing else.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from datetime import timedelta
from typing import Any

import grpc
import pytest
from google.protobuf.duration_pb2 import Duration
from google.protobuf.empty_pb2 import Empty
from temporalio import activity, workflow
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.enums.v1 import HistoryEventFilterType
from temporalio.api.taskqueue.v1 import TaskQueue
from temporalio.api.testservice.v1 import (
    LockTimeSkippingRequest,
    SleepRequest,
    UnlockTimeSkippingRequest,
)
from temporalio.api.testservice.v1.service_pb2_grpc import TestServiceStub as Stub
from temporalio.api.workflowservice.v1 import (
    GetWorkflowExecutionHistoryRequest,
    PollActivityTaskQueueRequest,
)
from temporalio.api.workflowservice.v1.service_pb2_grpc import WorkflowServiceStub
from temporalio.client import WorkflowFailureError
from temporalio.common import RetryPolicy, WorkerDeploymentVersion
from temporalio.service import RPCError
from temporalio.testing import WorkflowEnvironment
from temporalio.worker import WorkerDeploymentConfig

from deployments import PINNED, Shop
from helpers import await_event, working
from support.polling import eventually

pytestmark = pytest.mark.everspan

MINUTE = timedelta(minutes=1)
HOUR = timedelta(hours=1)
DAY = timedelta(days=1)
# What takes longer was not skipped.
MOMENT = 20.0


@workflow.defn
class Sleeps:
    @workflow.run
    async def run(self, hours: int) -> int:
        await workflow.sleep(hours * HOUR)
        return hours


@workflow.defn
class Waits:
    @workflow.run
    async def run(self) -> None:
        await workflow.wait_condition(lambda: False)


@workflow.defn
class Acts:
    """Runs an activity so many times at once, then sleeps for a month."""

    @workflow.run
    async def run(self, kind: str, count: int) -> list[int]:
        limits = {"schedule_to_start_timeout": 5 * HOUR, "start_to_close_timeout": 5 * HOUR}
        runs = (workflow.execute_activity(kind, result_type=int, **limits) for _ in range(count))
        attempts = await asyncio.gather(*runs)
        await workflow.sleep(30 * DAY)
        return list(attempts)


@workflow.defn(versioning_behavior=PINNED)
class Hopes:
    """Needs an activity that no worker takes, and has all the time in the world."""

    @workflow.run
    async def run(self, queue: str) -> int:
        return await workflow.execute_activity(
            "works", task_queue=queue, start_to_close_timeout=HOUR
        )


@activity.defn
async def works() -> int:
    """Needs real time, of which it has enough."""
    await asyncio.sleep(0.7)
    return activity.info().attempt


async def test_results_are_awaited_together(env: WorkflowEnvironment, name: str) -> None:
    async with working(env.client, name, [Sleeps, Acts], [works]):
        execute = env.client.execute_workflow

        async def sleeps(days: int) -> int:
            return await execute(Sleeps.run, days * 24, id=f"{name}-{days}", task_queue=name)

        async def acts(number: int) -> list[int]:
            return await execute(
                Acts.run, args=["works", 2], id=f"{name}-acts-{number}", task_queue=name
            )

        everything = asyncio.gather(sleeps(3), acts(1), sleeps(400), acts(2), sleeps(1))
        results = await asyncio.wait_for(everything, MOMENT)
        assert results == [3 * 24, [1, 1], 400 * 24, [1, 1], 24]
        # A sleep of the test beside a result that it awaits, the longer one first.
        before = await env.get_current_time()
        both = asyncio.gather(env.sleep(30 * DAY), sleeps(2))
        assert await asyncio.wait_for(both, MOMENT) == [None, 2 * 24]
        both = asyncio.gather(env.sleep(DAY), sleeps(5))
        assert await asyncio.wait_for(both, MOMENT) == [None, 5 * 24]
        # A sleep can pass before the server hears of the workflow beside it, which then adds days.
        assert 35 * DAY <= await env.get_current_time() - before < 38 * DAY + HOUR


async def test_time_stands_once_the_result_is_there(env: WorkflowEnvironment, name: str) -> None:
    async with working(env.client, name, [Sleeps]):
        for days in range(1, 20):
            await env.client.start_workflow(
                Sleeps.run, days * 24, id=f"{name}-{days}", task_queue=name
            )
        for turn in range(8):
            before = await env.get_current_time()
            await env.client.execute_workflow(Sleeps.run, 1, id=f"{name}-h{turn}", task_queue=name)
            assert HOUR <= await env.get_current_time() - before < HOUR + MINUTE


async def test_the_attempt_after_one_that_slept_too_long(
    env: WorkflowEnvironment, name: str
) -> None:
    @activity.defn
    async def dozes_first() -> int:
        if activity.info().attempt == 1:
            await env.sleep(10 * HOUR)
        return await works()

    before = await env.get_current_time()
    async with working(env.client, name, [Acts], [dozes_first]):
        run = env.client.execute_workflow(
            Acts.run, args=["dozes_first", 1], id=name, task_queue=name
        )
        assert await asyncio.wait_for(run, MOMENT) == [2]
    passed = await env.get_current_time() - before
    assert 30 * DAY + 5 * HOUR <= passed < 30 * DAY + 6 * HOUR


async def test_an_activity_waits_for_the_clock_itself(env: WorkflowEnvironment, name: str) -> None:
    @activity.defn
    async def waits() -> int:
        await env.client.execute_workflow(Sleeps.run, 1, id=f"{name}-1", task_queue=name)
        for _ in range(50):
            await env.sleep(MINUTE)
        return activity.info().attempt

    async with working(env.client, name, [Acts, Sleeps], [waits]):
        run = env.client.execute_workflow(Acts.run, args=["waits", 1], id=name, task_queue=name)
        assert await asyncio.wait_for(run, MOMENT) == [1]


@pytest.mark.parametrize(
    ("count", "seconds", "options"),
    [(4, 0.0, {"max_task_queue_activities_per_second": 0.5}), (3, 2.7, {})],
    ids=["rate", "slots"],
)
async def test_activities_wait_for_a_worker_that_is_there(
    env: WorkflowEnvironment, name: str, count: int, seconds: float, options: dict[str, Any]
) -> None:
    """The last one waits for more than the five seconds after which a task has no worker."""

    @activity.defn
    async def takes_turns() -> int:
        await asyncio.sleep(seconds)
        return activity.info().attempt

    options = options or {"max_concurrent_activities": 1}
    options["disable_eager_activity_execution"] = True
    async with working(env.client, name, [Acts], [takes_turns], **options):
        before = await env.get_current_time()
        run = env.client.execute_workflow(
            Acts.run, args=["takes_turns", count], id=name, task_queue=name
        )
        assert await asyncio.wait_for(run, MOMENT) == [1] * count
        assert await env.get_current_time() - before < 30 * DAY + MINUTE


async def test_a_pinned_workflow_waits_for_a_worker(env: WorkflowEnvironment, name: str) -> None:
    """Its own looks for one are no reason to skip time."""
    shop = Shop(env.client, name)
    version = WorkerDeploymentVersion(shop.name, "1")
    config = WorkerDeploymentConfig(version=version, use_worker_versioning=True)
    async with working(env.client, shop.name, [Hopes], [works], deployment_config=config):
        await eventually(lambda: shop.has("1", shop.name), "the version is there")
        await shop.current("1")
        before = await env.get_current_time()
        handle = await env.client.start_workflow(
            Hopes.run, f"{name}-nobody", id=name, task_queue=shop.name
        )
        with pytest.raises(asyncio.TimeoutError):
            # After five seconds, the activity has no worker.
            await asyncio.wait_for(handle.result(), 6.5)
        assert await env.get_current_time() - before < MINUTE


@contextlib.asynccontextmanager
async def connected(env: WorkflowEnvironment) -> AsyncIterator[grpc.aio.Channel]:
    """A connection that no other channel shares."""
    address = env.client.service_client.config.target_host
    options = [("grpc.use_local_subchannel_pool", 1)]
    async with grpc.aio.insecure_channel(address, options=options) as channel:
        yield channel


async def test_an_activity_whose_worker_died(env: WorkflowEnvironment, name: str) -> None:
    async with working(env.client, name, [Acts]), connected(env) as doomed:
        handle = await env.client.start_workflow(
            Acts.run, args=["works", 1], id=name, task_queue=name
        )
        poll = PollActivityTaskQueueRequest(namespace="default", task_queue=TaskQueue(name=name))
        task = await WorkflowServiceStub(doomed).PollActivityTaskQueue(poll, timeout=MOMENT)
        assert task.attempt == 1
    async with working(env.client, name, [Acts], [works]):
        assert await asyncio.wait_for(handle.result(), MOMENT) == [2]


async def test_what_a_client_did_ends_with_it(env: WorkflowEnvironment, name: str) -> None:
    hour = SleepRequest(duration=Duration(seconds=3600))
    lock, unlock = LockTimeSkippingRequest(), UnlockTimeSkippingRequest()
    close = GetWorkflowExecutionHistoryRequest(
        namespace="default",
        execution=WorkflowExecution(workflow_id=name),
        wait_new_event=True,
        history_event_filter_type=HistoryEventFilterType.HISTORY_EVENT_FILTER_TYPE_CLOSE_EVENT,
    )
    async with working(env.client, name, [Waits]), connected(env) as channel:
        service = Stub(channel)
        handle = await env.client.start_workflow(Waits.run, id=name, task_queue=name)
        await await_event(handle, "WORKFLOW_TASK_COMPLETED")

        async def is_locked() -> bool:
            try:
                await service.Sleep(hour, timeout=0.3)
            except grpc.aio.AioRpcError as error:
                assert error.code() == grpc.StatusCode.DEADLINE_EXCEEDED
                return True
            return False

        async def cut_off(call: str, request: object) -> None:
            """A client calls, and is cut off while it awaits a result.

            The connection lives as long as its last call, so that these need a scope of their own.
            """
            async with connected(env) as doomed:
                await getattr(Stub(doomed), call)(request)
                result = WorkflowServiceStub(doomed).GetWorkflowExecutionHistory(close)
                await Stub(doomed).GetCurrentTime(Empty())
                assert not result.done()

        await cut_off("UnlockTimeSkipping", unlock)
        await eventually(is_locked, "time is locked")
        await cut_off("LockTimeSkipping", lock)
        await service.UnlockTimeSkippingWithSleep(hour, timeout=MOMENT)

        # One that leaves by itself has unlocked time for others.
        async with connected(env) as tool:
            await Stub(tool).UnlockTimeSkipping(unlock)
        assert not await is_locked()

        # A sleep that is cancelled unlocks no more.
        await service.LockTimeSkipping(lock)
        await service.LockTimeSkipping(lock)
        sleep = service.UnlockTimeSkippingWithSleep(hour)
        await service.GetCurrentTime(Empty())
        sleep.cancel()
        await service.UnlockTimeSkipping(unlock)
        await eventually(is_locked, "time is locked")


@workflow.defn
class Naps:
    @workflow.run
    async def run(self) -> None:
        await workflow.execute_activity(
            "naps", start_to_close_timeout=DAY, retry_policy=RetryPolicy(maximum_attempts=1)
        )


@pytest.mark.parametrize("end", ["terminate", "cancel", "result"])
async def test_an_abandoned_activity_skips_no_time(
    env: WorkflowEnvironment, name: str, end: str
) -> None:
    """It sleeps on the test's clock, and its attempt ends: with its workflow, or by its timeout."""
    has_begun = asyncio.Event()

    @activity.defn(name="naps")
    async def naps() -> None:
        has_begun.set()
        await env.sleep(30 * DAY)

    async with working(env.client, name, [Naps, Sleeps], [naps]):
        before = await env.get_current_time()
        handle = await env.client.start_workflow(Naps.run, id=name, task_queue=name)
        await asyncio.wait_for(has_begun.wait(), MOMENT)
        # A running activity holds time, so this returns only after its sleep has begun.
        await asyncio.wait_for(env.sleep(MINUTE), MOMENT)
        with contextlib.suppress(WorkflowFailureError):
            await getattr(handle, end)()

        async def is_closed() -> bool:
            return (await handle.describe()).close_time is not None

        await eventually(is_closed, "the workflow closes")
        with pytest.raises(RPCError, match="(?i)deadline|timeout"):
            until_time_passes = SleepRequest(duration={"seconds": 600})
            await env.client.test_service.sleep(until_time_passes, timeout=timedelta(seconds=1))
        # The test's own calls still skip time, and no more than they need.
        await env.sleep(HOUR)
        await env.client.execute_workflow(Sleeps.run, 1, id=f"{name}-next", task_queue=name)
        wanted = 2 * HOUR + (DAY if end == "result" else timedelta())
        assert wanted <= await env.get_current_time() - before < wanted + HOUR
