"""Metrics of an application's work: attempts, durations, and how late tasks and schedules are."""

from __future__ import annotations

import asyncio
import re
from datetime import UTC, datetime, timedelta

from temporalio import activity, workflow
from temporalio.client import (
    Client,
    Schedule,
    ScheduleActionStartWorkflow,
    ScheduleBackfill,
    ScheduleIntervalSpec,
    ScheduleOverlapPolicy,
    ScheduleSpec,
    ScheduleState,
)
from temporalio.common import RetryPolicy
from temporalio.exceptions import ActivityError, ApplicationError

from helpers import working
from support.harness import Process
from support.polling import becomes, until

HOUR = timedelta(hours=1)


@activity.defn
async def charge(succeeds_at: int) -> None:
    if activity.info().attempt < succeeds_at:
        raise ApplicationError("429 Too Many Requests")


@activity.defn
async def hang(started: str) -> None:
    client = activity.client()
    if started:
        await client.get_workflow_handle(activity.info().workflow_id).signal(started)
    while True:
        activity.heartbeat()
        await asyncio.sleep(0.1)


@workflow.defn(name="MeteredCheckout")
class Checkout:
    @workflow.run
    async def run(self, succeeds_at: int) -> None:
        retry = RetryPolicy(initial_interval=timedelta(milliseconds=10), maximum_attempts=3)
        await workflow.execute_activity(
            charge, succeeds_at, start_to_close_timeout=HOUR, retry_policy=retry
        )


@workflow.defn(name="MeteredInterruptions")
class Interruptions:
    """Lets one attempt time out, and cancels another."""

    def __init__(self) -> None:
        self.is_started = False

    @workflow.signal
    def started(self) -> None:
        self.is_started = True

    @workflow.run
    async def run(self) -> None:
        timed_out = workflow.start_activity(
            hang,
            "",
            start_to_close_timeout=timedelta(seconds=1),
            retry_policy=RetryPolicy(maximum_attempts=1),
        )
        canceled = workflow.start_activity(
            hang,
            "started",
            start_to_close_timeout=HOUR,
            cancellation_type=workflow.ActivityCancellationType.WAIT_CANCELLATION_COMPLETED,
        )
        await workflow.wait_condition(lambda: self.is_started)
        canceled.cancel()
        for result in await asyncio.gather(timed_out, canceled, return_exceptions=True):
            assert isinstance(result, ActivityError)


def total(server: Process, metric: str, **labels: str) -> float:
    """The sum of the series of a metric that have these labels."""
    found = re.findall(rf"^everspan_{metric}\{{(.*)\}} (\S+)$", server.metrics(), re.MULTILINE)
    wanted = [f'{label}="{value}"' for label, value in labels.items()]
    return sum(float(value) for has, value in found if all(one in has for one in wanted))


def attempts(server: Process, activity_type: str) -> list[float]:
    return [
        total(server, "activity_attempts_total", activity_type=activity_type, outcome=outcome)
        for outcome in ("completed", "failed", "timed_out", "canceled")
    ]


async def test_each_attempt_is_counted_once_by_outcome(durable_server: Process, name: str) -> None:
    server, client = durable_server, await Client.connect(durable_server.address)
    often = {"default_heartbeat_throttle_interval": timedelta(milliseconds=100)}
    async with working(client, name, [Checkout, Interruptions], [charge, hang], **often):
        runs = [
            client.execute_workflow(Checkout.run, n, id=f"{name}-{n}", task_queue=name)
            for n in (1, 3, 4)
        ]
        await asyncio.gather(*runs, return_exceptions=True)
        await client.execute_workflow(Interruptions.run, id=name, task_queue=name)

    becomes(lambda: attempts(server, "charge"), [2, 5, 0, 0])
    becomes(lambda: attempts(server, "hang"), [0, 0, 1, 1])
    assert total(server, "activity_attempt_seconds_count", activity_type="charge") == 7
    assert total(server, "activity_attempt_seconds_sum", activity_type="hang") >= 1
    assert total(server, "task_wait_seconds_count", queue=name, kind="activity") == 9
    assert total(server, "workflow_seconds_count", workflow_type="MeteredCheckout") == 3


async def test_wait_for_a_worker_is_backlog_age_then_wait_time(
    durable_server: Process, name: str
) -> None:
    server, client = durable_server, await Client.connect(durable_server.address)
    run = await client.start_workflow(Checkout.run, 1, id=name, task_queue=name)

    def age() -> float:
        return total(server, "task_backlog_age_seconds", namespace="default", queue=name)

    until(lambda: age() >= 1, "the backlog has no age")
    waited = age()
    async with working(client, name, [Checkout], [charge]):
        await run.result()

    becomes(age, 0)
    assert total(server, "task_wait_seconds_sum", queue=name, kind="workflow") >= waited
    described = await run.describe()
    duration = (described.close_time - described.start_time).total_seconds()
    assert abs(total(server, "workflow_seconds_sum") - duration) < 0.01


async def test_schedule_delay_excludes_backfills(durable_server: Process, name: str) -> None:
    server, client = durable_server, await Client.connect(durable_server.address)
    action = ScheduleActionStartWorkflow(Checkout.run, 1, id=name, task_queue=name)
    spec = ScheduleSpec(intervals=[ScheduleIntervalSpec(timedelta(seconds=1))])
    state = ScheduleState(limited_actions=True, remaining_actions=1)
    yesterday = datetime.now(UTC) - 24 * HOUR
    schedule = await client.create_schedule(name, Schedule(action, spec, state=state))
    becomes(lambda: total(server, "schedule_delay_seconds_count", namespace="default"), 1)

    await schedule.backfill(
        ScheduleBackfill(
            yesterday, yesterday + timedelta(seconds=3), ScheduleOverlapPolicy.ALLOW_ALL
        )
    )

    until(lambda: total(server, "task_backlog", queue=name) >= 4, "the backfill started nothing")
    assert total(server, "schedule_delay_seconds_count") == 1
    assert total(server, "schedule_delay_seconds_sum") < HOUR.total_seconds()
