"""Time that is skipped: SDKs start the server for it by themselves, as they start the API's own.

What a workflow waits for comes at once, as long as nobody works; a test that takes longer than a
few seconds has waited for real.
"""

from __future__ import annotations

import asyncio
import pathlib
import subprocess
import time
from collections.abc import Callable
from datetime import datetime, timedelta, timezone
from typing import Any

import grpc
import pytest
from google.protobuf.duration_pb2 import Duration
from google.protobuf.empty_pb2 import Empty
from google.protobuf.timestamp_pb2 import Timestamp
from temporalio import activity, workflow
from temporalio.api.testservice.v1 import (
    LockTimeSkippingRequest,
    SleepRequest,
    SleepUntilRequest,
    UnlockTimeSkippingRequest,
)
from temporalio.api.testservice.v1.service_pb2_grpc import TestServiceStub as Stub
from temporalio.api.workflowservice.v1 import RegisterNamespaceRequest
from temporalio.client import (
    Client,
    Schedule,
    ScheduleActionStartWorkflow,
    ScheduleIntervalSpec,
    ScheduleSpec,
    WorkflowExecutionStatus,
    WorkflowFailureError,
    WorkflowUpdateStage,
)
from temporalio.common import RetryPolicy
from temporalio.exceptions import ActivityError, ApplicationError, TimeoutError, TimeoutType
from temporalio.service import RPCError, RPCStatusCode
from temporalio.testing import WorkflowEnvironment
from temporalio.worker import Worker

from helpers import working
from support import harness
from support.polling import eventually
from support.sdk import pagination as lists

pytestmark = pytest.mark.everspan

HOUR = timedelta(hours=1)
YEAR = timedelta(days=365)
# What takes longer was not skipped: everything here waits for hours at least.
MOMENT = 60.0


def worker(client: Client, queue: str, *workflows: type, **more: Any) -> Worker:
    return working(client, queue, workflows, **more)


@workflow.defn
class Sleeps:
    @workflow.run
    async def run(self, seconds: float) -> float:
        began = workflow.now()
        await workflow.sleep(seconds)
        return (workflow.now() - began).total_seconds()

    @workflow.signal
    def poke(self) -> None:
        """Makes a workflow task, whose time queries see."""

    @workflow.query
    def now(self) -> float:
        return workflow.now().timestamp()

    @workflow.update
    async def nap(self, seconds: float) -> str:
        await workflow.sleep(seconds)
        return "rested"


async def test_a_year_ends_in_a_moment(env: WorkflowEnvironment, name: str) -> None:
    async with worker(env.client, name, Sleeps):
        before = await env.get_current_time()
        assert abs(before.timestamp() - time.time()) < MOMENT
        for turn in range(3):
            handle = await env.client.start_workflow(
                Sleeps.run, YEAR.total_seconds(), id=f"{name}-{turn}", task_queue=name
            )
            slept = await handle.result()
            assert YEAR.total_seconds() <= slept < YEAR.total_seconds() + MOMENT
    after = await env.get_current_time()
    assert 3 * YEAR <= after - before < 3 * YEAR + timedelta(seconds=60)
    # Events, descriptions and lists have the time as it was there.
    first = await env.client.get_workflow_handle(f"{name}-0").describe()
    last = await handle.describe()
    assert first.close_time and last.close_time
    assert last.close_time - first.close_time >= 2 * YEAR
    events = (await handle.fetch_history()).events
    span = events[-1].event_time.ToDatetime() - events[0].event_time.ToDatetime()
    assert YEAR <= span < YEAR + timedelta(seconds=60)
    cut = first.close_time.strftime("%Y-%m-%dT%H:%M:%SZ")
    found = [w.id async for w in env.client.list_workflows(f"CloseTime > '{cut}'")]
    assert set(found) >= {f"{name}-1", f"{name}-2"}


async def test_time_is_skipped_by_hand(env: WorkflowEnvironment, name: str) -> None:
    async with worker(env.client, name, Sleeps):
        handle = await env.client.start_workflow(
            Sleeps.run, YEAR.total_seconds(), id=name, task_queue=name
        )

        async def now() -> float:
            await handle.signal(Sleeps.poke)
            return await handle.query(Sleeps.now)

        began = await now()
        assert abs(began - time.time()) < MOMENT
        await env.sleep(1000)
        assert 1000 <= await now() - began < 1000 + MOMENT
        # Locked again, time goes on as it does for everybody.
        await asyncio.sleep(0.3)
        assert await now() - began < 1000 + MOMENT
        description = await handle.describe()
        assert description.status == WorkflowExecutionStatus.RUNNING


async def test_without_skipping_real_time_passes(env: WorkflowEnvironment, name: str) -> None:
    async with worker(env.client, name, Sleeps):
        with env.auto_time_skipping_disabled():
            began = time.monotonic()
            await env.client.execute_workflow(Sleeps.run, 1.5, id=name, task_queue=name)
            assert time.monotonic() - began >= 1.5


@workflow.defn
class Acts:
    """Runs an activity with these options; a failure is the workflow's."""

    @workflow.run
    async def run(self, kind: str, options: dict[str, float]) -> str:
        attempts = int(options.pop("attempts", 0))
        times = {key: timedelta(seconds=value) for key, value in options.items()}
        retry = RetryPolicy(maximum_attempts=attempts, initial_interval=HOUR)
        return await workflow.execute_activity(kind, retry_policy=retry, result_type=str, **times)


async def test_no_time_is_skipped_while_an_activity_runs(
    env: WorkflowEnvironment, name: str
) -> None:
    @activity.defn
    async def works() -> str:
        began = await env.get_current_time()
        await asyncio.sleep(1.5)
        return str((await env.get_current_time() - began).total_seconds())

    async with worker(env.client, name, Acts, Sleeps, activities=[works]):
        # Another workflow has a timer that would be next.
        other = await env.client.start_workflow(
            Sleeps.run, 600, id=f"{name}-other", task_queue=name
        )
        options = {"start_to_close_timeout": 3600.0}
        took = await env.client.execute_workflow(
            Acts.run, args=["works", options], id=name, task_queue=name
        )
        assert 1.5 <= float(took) < 1.5 + MOMENT
        assert await other.result() >= 600


async def test_an_activity_that_skips_time_misses_its_heartbeat(
    env: WorkflowEnvironment, name: str
) -> None:
    @activity.defn
    async def dozes() -> str:
        # The activity itself holds the time, and lets go of it by this.
        await env.sleep(activity.info().heartbeat_timeout * 2)
        return "too late"

    async with worker(env.client, name, Acts, activities=[dozes]):
        options = {"schedule_to_close_timeout": 1000.0, "heartbeat_timeout": 20.0, "attempts": 1}
        with pytest.raises(WorkflowFailureError) as failure:
            await env.client.execute_workflow(
                Acts.run, args=["dozes", options], id=name, task_queue=name
            )
    assert isinstance(failure.value.cause, ActivityError)
    cause = failure.value.cause.cause
    assert isinstance(cause, TimeoutError) and cause.type == TimeoutType.HEARTBEAT


async def test_retries_and_waits_for_a_worker_take_no_time(
    env: WorkflowEnvironment, name: str
) -> None:
    @activity.defn
    async def fails_thrice() -> str:
        if activity.info().attempt <= 3:
            raise ApplicationError("not yet")
        return f"attempt {activity.info().attempt}"

    before = await env.get_current_time()
    async with worker(env.client, name, Acts, activities=[fails_thrice]):
        options = {"start_to_close_timeout": 60.0}
        said = await env.client.execute_workflow(
            Acts.run, args=["fails_thrice", options], id=name, task_queue=name
        )
        assert said == "attempt 4"
        # Pauses of one, two and four hours.
        passed = await env.get_current_time() - before
        assert 7 * HOUR <= passed < 7 * HOUR + timedelta(seconds=60)
    # Nobody polls for this one.
    async with working(env.client, name, [Acts]):
        options = {"schedule_to_start_timeout": 86_400.0, "start_to_close_timeout": 60.0}
        with pytest.raises(WorkflowFailureError) as failure:
            await env.client.execute_workflow(
                Acts.run, args=["nobody", options], id=f"{name}-2", task_queue=name
            )
    cause = failure.value.cause.cause
    assert isinstance(cause, TimeoutError) and cause.type == TimeoutType.SCHEDULE_TO_START


@workflow.defn
class Waits:
    @workflow.run
    async def run(self) -> None:
        await workflow.wait_condition(lambda: False)


async def test_timeouts_start_delays_and_cron(env: WorkflowEnvironment, name: str) -> None:
    async with worker(env.client, name, Waits, Sleeps):
        with pytest.raises(WorkflowFailureError) as failure:
            await env.client.execute_workflow(
                Waits.run, id=name, task_queue=name, execution_timeout=30 * 24 * HOUR
            )
        assert isinstance(failure.value.cause, TimeoutError)

        before = await env.get_current_time()
        late = await env.client.start_workflow(
            Sleeps.run, 1, id=f"{name}-late", task_queue=name, start_delay=24 * HOUR
        )
        await late.result()
        assert await env.get_current_time() - before >= 24 * HOUR

        cron = await env.client.start_workflow(
            Sleeps.run, 1, id=f"{name}-cron", task_queue=name, cron_schedule="0 12 * * *"
        )
        await env.sleep(5 * 24 * HOUR)
        runs = [w async for w in env.client.list_workflows(f"WorkflowId = '{cron.id}'")]
        done = [w for w in runs if w.status != WorkflowExecutionStatus.RUNNING]
        assert len(done) == 5 and len(runs) == 6
        assert all(w.execution_time.hour == 12 for w in runs)
        await env.client.get_workflow_handle(cron.id).terminate()


async def test_schedules(env: WorkflowEnvironment, name: str) -> None:
    async with worker(env.client, name, Sleeps):
        action = ScheduleActionStartWorkflow(Sleeps.run, 60, id=name, task_queue=name)
        spec = ScheduleSpec(intervals=[ScheduleIntervalSpec(every=HOUR)])
        schedule = await env.client.create_schedule(name, Schedule(action=action, spec=spec))
        await env.sleep(24 * HOUR)
        info = (await schedule.describe()).info
        assert info.num_actions == 24
        recent = [action.started_at for action in info.recent_actions]
        gaps = [later - earlier for earlier, later in zip(recent, recent[1:], strict=False)]
        assert all(abs(gap - HOUR) < timedelta(seconds=10) for gap in gaps)
        await schedule.delete()


async def test_an_update_waits_through_skipped_time(env: WorkflowEnvironment, name: str) -> None:
    """The API's own test server has no update that starts its workflow, nor lists."""
    async with worker(env.client, name, Sleeps):
        handle = await env.client.start_workflow(
            Sleeps.run, YEAR.total_seconds(), id=name, task_queue=name
        )
        # Its timer is there once it is accepted.
        accepted = WorkflowUpdateStage.ACCEPTED
        nap = await handle.start_update(Sleeps.nap, 8 * 3600.0, wait_for_stage=accepted)
        await env.sleep(9 * HOUR)
        assert await asyncio.wait_for(nap.result(), MOMENT) == "rested"


async def test_a_shorter_retention_counts_for_what_closed_before(env: WorkflowEnvironment) -> None:
    """For each kind of execution. What closed later stays until its own time is over."""
    address = env.client.service_client.config.target_host
    tenant = await lists.Tenant.new(harness.Server(address), "shortened")

    async def keep(days: int) -> None:
        kept = {"workflow_execution_retention_ttl": {"seconds": days * 86_400}}
        await tenant.call("UpdateNamespace", config=kept)

    async def close_each(name: str) -> None:
        await lists.close(tenant, name, True)
        await lists.start_activity(tenant, name, True)
        await tenant.call("TerminateActivityExecution", activity_id=name)
        await lists.start_operation(tenant, name, True)
        await tenant.call("TerminateNexusOperationExecution", operation_id=name)

    async def are_left(*names: str) -> bool:
        kinds = ("Workflow", "Activity", "NexusOperation")
        found = [await lists.read(tenant, f"List{kind}Executions") for kind in kinds]
        return found == [list(names)] * len(kinds)

    await keep(30)
    await close_each("wanted-1")
    await env.sleep(72 * HOUR)
    await close_each("wanted-2")
    assert await are_left("wanted-1", "wanted-2")
    await keep(2)
    await env.sleep(23 * HOUR)
    assert await are_left("wanted-1", "wanted-2"), "they have another day"
    await env.sleep(2 * HOUR)
    await eventually(lambda: are_left("wanted-2"), "the older ones are gone", every=0.4)
    # These take several steps of the search.
    await keep(30)
    await asyncio.gather(*(lists.close(tenant, f"wanted-3-{n}", True) for n in range(200)))
    await keep(1)
    await env.sleep(48 * HOUR)
    await eventually(are_left, "all are gone", every=0.4)


async def test_a_replaced_run_has_the_retention_of_completed_ones(env: WorkflowEnvironment) -> None:
    address = env.client.service_client.config.target_host
    for words in (
        "namespace create synced --retention 30d --retention-completed 1d",
        "limits concurrency set -n synced --workflow-type Sync --keep newest",
    ):
        done = await asyncio.to_thread(harness.run_everspan, *words.split(), "--address", address)
        assert done.returncode == 0, done.stderr
    client = await Client.connect(address, namespace="synced")

    async def terminated() -> set[str]:
        return {run.id async for run in client.list_workflows("ExecutionStatus = 'Terminated'")}

    async def are_left(*names: str) -> bool:
        return await terminated() == set(names)

    for name in ("replaced", "newest"):
        handle = await client.start_workflow("Sync", id=name, task_queue="q", start_delay=HOUR)
    await eventually(lambda: are_left("replaced"), "the older run is replaced")
    await handle.terminate()
    found = client.list_workflows("EverspanReplacedBy = 'newest'")
    assert [run.id async for run in found] == ["replaced"]
    await env.sleep(48 * HOUR)
    await eventually(lambda: are_left("newest"), "only the replaced run is gone", every=0.4)


async def test_retention_passes_where_it_was_asked_for(env: WorkflowEnvironment, name: str) -> None:
    request = RegisterNamespaceRequest(namespace="brief")
    request.workflow_execution_retention_period.FromTimedelta(24 * HOUR)
    await env.client.workflow_service.register_namespace(request)
    brief = await Client.connect(env.client.service_client.config.target_host, namespace="brief")
    for client in (brief, env.client):
        async with worker(client, name, Sleeps):
            handle = await client.start_workflow(Sleeps.run, 0.001, id=name, task_queue=name)
            await handle.result()
    await env.sleep(48 * HOUR)

    async def is_gone() -> bool:
        try:
            await brief.get_workflow_handle(name).describe()
        except RPCError as error:
            assert error.status == RPCStatusCode.NOT_FOUND
            return True
        return False

    await eventually(is_gone, timeout=MOMENT)
    # The first namespace keeps what it has for longer than a test skips.
    await env.sleep(20 * YEAR)
    await env.client.get_workflow_handle(name).describe()


@pytest.fixture
def started(tmp_path: pathlib.Path) -> Callable[..., harness.Process]:
    """Starts `everspan PORT …`, and ends it with the test."""
    running: list[harness.Process] = []

    class Skipping(harness.Process):
        def command(self) -> list[str]:
            port = self.address.rsplit(":", 1)[1]
            return [str(harness.binary()), port, *self.arguments]

    def start(*flags: str) -> harness.Process:
        address = f"127.0.0.1:{harness.free_port()}"
        process = Skipping(address=address, arguments=list(flags), log=tmp_path / "log")
        running.append(process)
        process.start()
        return process

    yield start
    for process in running:
        process.stop()


def hours(count: float) -> SleepRequest:
    return SleepRequest(duration=Duration(seconds=int(count * 3600)))


def test_the_counter_of_locks(started: Callable[..., harness.Process]) -> None:
    with grpc.insecure_channel(started().address) as channel:
        service = Stub(channel)

        def now() -> datetime:
            return service.GetCurrentTime(Empty()).time.ToDatetime(timezone.utc)

        began = now()
        # Locked once at the start: a sleep unlocks, and locks when it is over.
        service.UnlockTimeSkippingWithSleep(hours(1), timeout=MOMENT)
        assert HOUR <= now() - began < HOUR + timedelta(seconds=MOMENT)
        with pytest.raises(grpc.RpcError) as late:
            service.Sleep(hours(1), timeout=0.3)
        assert late.value.code() == grpc.StatusCode.DEADLINE_EXCEEDED
        # Two locks: one sleep takes but one away.
        service.LockTimeSkipping(LockTimeSkippingRequest())
        with pytest.raises(grpc.RpcError) as late:
            service.UnlockTimeSkippingWithSleep(hours(1), timeout=0.3)
        assert late.value.code() == grpc.StatusCode.DEADLINE_EXCEEDED
        assert now() - began < HOUR + timedelta(seconds=MOMENT)
        # It goes on without its caller, and locks at its end.
        service.UnlockTimeSkipping(UnlockTimeSkippingRequest())
        until = Timestamp()
        until.FromDatetime(began + 2 * HOUR)
        service.SleepUntil(SleepUntilRequest(timestamp=until), timeout=MOMENT)
        assert now() - began >= 2 * HOUR
        service.SleepUntil(SleepUntilRequest(timestamp=until), timeout=MOMENT)
        for bad in (SleepRequest(duration=Duration(seconds=-1)),):
            with pytest.raises(grpc.RpcError) as refused:
                service.Sleep(bad, timeout=MOMENT)
            assert refused.value.code() == grpc.StatusCode.INVALID_ARGUMENT


def test_unlocked_from_the_start(started: Callable[..., harness.Process]) -> None:
    with grpc.insecure_channel(started("--enable-time-skipping").address) as channel:
        service = Stub(channel)
        service.Sleep(hours(24 * 365), timeout=MOMENT)
        for call, request in (
            (service.UnlockTimeSkipping, UnlockTimeSkippingRequest()),
            (service.UnlockTimeSkippingWithSleep, hours(1)),
        ):
            with pytest.raises(grpc.RpcError) as refused:
                call(request, timeout=MOMENT)
            assert refused.value.code() == grpc.StatusCode.FAILED_PRECONDITION
            assert "unbalanced" in refused.value.details()


async def test_the_local_server_skips_time_by_a_flag(name: str) -> None:
    """For SDKs that start no other, such as Go's."""
    async with await WorkflowEnvironment.start_local(
        dev_server_existing_path=str(harness.binary()), dev_server_extra_args=["--time-skipping"]
    ) as env:
        async with worker(env.client, name, Sleeps):
            slept = await env.client.execute_workflow(
                Sleeps.run, YEAR.total_seconds(), id=name, task_queue=name
            )
    assert slept >= YEAR.total_seconds()


def test_other_servers_have_no_such_service(server: harness.Server) -> None:
    with grpc.insecure_channel(server.address) as channel:
        with pytest.raises(grpc.RpcError) as refused:
            Stub(channel).GetCurrentTime(Empty(), timeout=MOMENT)
        assert refused.value.code() == grpc.StatusCode.UNIMPLEMENTED


@pytest.mark.parametrize(
    ("flags", "reason"),
    [
        (["--data-dir", "kept"], "cannot be used with"),
        (["--nodes", "3"], "time cannot be skipped in a cluster"),
        (["--shards", "4"], "exactly one shard"),
    ],
)
def test_where_time_cannot_be_skipped(
    flags: list[str], reason: str, tmp_path: pathlib.Path
) -> None:
    command = [str(harness.binary()), "dev", "--time-skipping", *flags]
    done = subprocess.run(
        command, capture_output=True, text=True, timeout=60, check=False, cwd=tmp_path
    )
    assert done.returncode != 0 and reason in done.stderr, done
    assert not list(tmp_path.iterdir())
