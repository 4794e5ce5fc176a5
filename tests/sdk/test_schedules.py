"""Schedules: everything that the SDK can ask of them, and what the workflows see."""

from __future__ import annotations

import asyncio
from datetime import datetime, timedelta, timezone
from typing import Any

import pytest
from temporalio import workflow
from temporalio.api.schedule.v1 import Schedule as ScheduleProto
from temporalio.api.workflowservice.v1 import (
    CountSchedulesRequest,
    ListScheduleMatchingTimesRequest,
    UpdateScheduleRequest,
)
from temporalio.client import (
    Client,
    Schedule,
    ScheduleActionStartWorkflow,
    ScheduleAlreadyRunningError,
    ScheduleBackfill,
    ScheduleCalendarSpec,
    ScheduleHandle,
    ScheduleIntervalSpec,
    ScheduleOverlapPolicy,
    SchedulePolicy,
    ScheduleRange,
    ScheduleSpec,
    ScheduleState,
    ScheduleUpdate,
    ScheduleUpdateInput,
    WorkflowExecutionStatus,
)
from temporalio.common import (
    SearchAttributeKey,
    SearchAttributePair,
    TypedSearchAttributes,
)
from temporalio.exceptions import ApplicationError
from temporalio.service import RPCStatusCode

from helpers import described, working
from support.harness import Process
from support.polling import eventually
from support.rpcs import raises_status

SECOND = timedelta(seconds=1)
HOUR = timedelta(hours=1)
LONG_AGO = datetime(2020, 1, 1, tzinfo=timezone.utc)
KEYWORD = SearchAttributeKey.for_keyword("EverspanKeyword")


@workflow.defn
class Counter:
    """Counts the runs before it; ends as it is told."""

    def __init__(self) -> None:
        self.told = ""

    @workflow.run
    async def run(self, how: str = "at once") -> int:
        last = workflow.get_last_completion_result(int) or 0
        if how == "when told":
            await workflow.wait_condition(lambda: bool(self.told))
            how = self.told
        if how == "fail":
            raise ApplicationError("as told", non_retryable=True)
        return last + 1

    @workflow.signal
    def end(self, how: str) -> None:
        self.told = how


def schedule(
    name: str,
    how: str = "at once",
    spec: ScheduleSpec | None = None,
    policy: SchedulePolicy | None = None,
    state: ScheduleState | None = None,
    **options: Any,
) -> Schedule:
    """One of `Counter` on the queue of the test's name; its times are its own affair."""
    return Schedule(
        action=ScheduleActionStartWorkflow(
            Counter.run, how, id=f"{name}-wf", task_queue=name, **options
        ),
        spec=spec or ScheduleSpec(),
        policy=policy or SchedulePolicy(),
        state=state or ScheduleState(),
    )


def every(interval: timedelta, **options: Any) -> ScheduleSpec:
    """A spec of one interval."""
    return ScheduleSpec(intervals=[ScheduleIntervalSpec(every=interval)], **options)


async def statuses(client: Client, handle: ScheduleHandle) -> list[WorkflowExecutionStatus]:
    """How the workflows of a schedule's recent actions stand."""
    actions = (await handle.describe()).info.recent_actions
    ids = [action.action.workflow_id for action in actions]
    return [(await client.get_workflow_handle(id).describe()).status for id in ids]


async def test_an_interval_fires(client: Client, name: str) -> None:
    """Once for each time, with the time in its ID, and the last one's result."""
    async with working(client, name, [Counter]):
        # A slow worker must not make the schedule skip a time.
        policy = SchedulePolicy(overlap=ScheduleOverlapPolicy.BUFFER_ALL)
        wanted = schedule(name, spec=every(SECOND), policy=policy)
        handle = await client.create_schedule(name, wanted)
        description = await described(handle, lambda d: d.info.num_actions >= 3, "three actions")
        actions = description.info.recent_actions
        times = [action.scheduled_at for action in actions]
        assert times == [times[0] + n * SECOND for n in range(len(times))]
        for action in actions:
            at = action.scheduled_at.strftime("%Y-%m-%dT%H:%M:%SZ")
            assert action.action.workflow_id == f"{name}-wf-{at}"
            assert action.started_at >= action.scheduled_at
        third = client.get_workflow_handle(actions[2].action.workflow_id)
        assert await third.result() == 3
        started = await third.describe()
        attributes = started.search_attributes
        assert attributes["TemporalScheduledById"] == [name]
        assert attributes["TemporalScheduledStartTime"] == [times[2]]
        assert started.parent_id is None
        await handle.delete()
        count = len((await listed(client, name)))
        assert count == 0


async def listed(client: Client, name: str) -> list[str]:
    """The IDs of a test's schedules, as lists have them."""
    found = await client.list_schedules(query=f"ScheduleId STARTS_WITH '{name}'")
    return [entry.id async for entry in found]


async def test_create_describe_delete(client: Client, name: str) -> None:
    """What was asked for comes back; a second one of the ID is refused, a deleted one is gone."""
    spec = ScheduleSpec(
        calendars=[
            ScheduleCalendarSpec(
                hour=[ScheduleRange(9, 17, 4)], day_of_week=[ScheduleRange(1, 5)], comment="work"
            )
        ],
        intervals=[ScheduleIntervalSpec(every=timedelta(days=1), offset=HOUR)],
        cron_expressions=["30 4 * * MON"],
        skip=[
            ScheduleCalendarSpec(month=[ScheduleRange(12)], day_of_month=[ScheduleRange(24, 26)])
        ],
        time_zone_name="Europe/Berlin",
        jitter=timedelta(minutes=1),
        start_at=datetime(2030, 1, 1, tzinfo=timezone.utc),
        end_at=datetime(2031, 1, 1, tzinfo=timezone.utc),
    )
    asked = schedule(
        name,
        spec=spec,
        policy=SchedulePolicy(
            overlap=ScheduleOverlapPolicy.BUFFER_ONE, catchup_window=HOUR, pause_on_failure=True
        ),
        state=ScheduleState(note="mine", limited_actions=True, remaining_actions=7),
    )
    attributes = TypedSearchAttributes([SearchAttributePair(KEYWORD, "blue")])
    handle = await client.create_schedule(
        name, asked, memo={"team": "accounts"}, search_attributes=attributes
    )
    with pytest.raises(ScheduleAlreadyRunningError):
        await client.create_schedule(name, asked)
    shown = await handle.describe()
    assert shown.id == name
    assert shown.schedule.policy == asked.policy
    assert shown.schedule.state == asked.state
    kept = shown.schedule.spec
    # The cron string is a calendar by now.
    assert [list(c.hour) for c in kept.calendars] == [[ScheduleRange(9, 17, 4)], [ScheduleRange(4)]]
    assert kept.calendars[0].comment == "work"
    assert kept.intervals == spec.intervals and kept.time_zone_name == "Europe/Berlin"
    assert list(kept.skip[0].day_of_month) == [ScheduleRange(24, 26)]
    assert (kept.jitter, kept.start_at, kept.end_at) == (spec.jitter, spec.start_at, spec.end_at)
    assert isinstance(shown.schedule.action, ScheduleActionStartWorkflow)
    assert await shown.memo() == {"team": "accounts"}
    assert shown.typed_search_attributes == attributes
    assert len(shown.info.next_action_times) == 7 and shown.info.num_actions == 0
    await handle.delete()
    for gone in (handle.describe(), handle.delete(), handle.pause(), handle.trigger()):
        with raises_status(RPCStatusCode.NOT_FOUND):
            await gone


async def test_a_description_has_what_was_asked_for_before(client: Client, name: str) -> None:
    """The actions of a trigger and of a backfill are there as soon as the call is answered."""
    paused = schedule(name, spec=every(HOUR), state=ScheduleState(paused=True))
    handle = await client.create_schedule(name, paused, trigger_immediately=True)
    assert (await handle.describe()).info.num_actions == 1
    for asked in range(1, 6):
        start = LONG_AGO + asked * 24 * HOUR
        allowed = ScheduleOverlapPolicy.ALLOW_ALL
        await handle.backfill(ScheduleBackfill(start, start + 4 * HOUR, overlap=allowed))
        info = (await handle.describe()).info
        assert info.num_actions == 1 + 5 * asked


async def test_trigger_and_backfill(client: Client, name: str) -> None:
    """At once at the creation, by the handle, and for times that passed."""
    async with working(client, name, [Counter]):
        allowed = ScheduleOverlapPolicy.ALLOW_ALL
        past = ScheduleBackfill(LONG_AGO, LONG_AGO + 4 * HOUR, overlap=allowed)
        handle = await client.create_schedule(
            name,
            schedule(name, spec=every(HOUR), state=ScheduleState(paused=True)),
            trigger_immediately=True,
            backfill=[past],
        )
        await described(handle, lambda d: d.info.num_actions == 6, "the first six")
        await handle.trigger(overlap=allowed)
        await handle.backfill(
            ScheduleBackfill(LONG_AGO + 24 * HOUR, LONG_AGO + 27 * HOUR, overlap=allowed)
        )
        description = await described(handle, lambda d: d.info.num_actions == 11, "eleven")
        times = [action.scheduled_at for action in description.info.recent_actions]
        assert times[-4:] == [LONG_AGO + (24 + n) * HOUR for n in range(4)]


async def test_update_pause_unpause(client: Client, name: str) -> None:
    """An update by what was described; a stale one is refused; notes of pauses are kept."""
    handle = await client.create_schedule(name, schedule(name, spec=every(HOUR)))
    stale = (await handle.describe()).raw_description.conflict_token

    async def slower(given: ScheduleUpdateInput) -> ScheduleUpdate:
        given.description.schedule.spec.intervals = [ScheduleIntervalSpec(every=2 * HOUR)]
        return ScheduleUpdate(
            schedule=given.description.schedule,
            search_attributes=TypedSearchAttributes([SearchAttributePair(KEYWORD, "red")]),
        )

    await handle.update(slower)
    shown = await handle.describe()
    assert shown.schedule.spec.intervals == [ScheduleIntervalSpec(every=2 * HOUR)]
    assert shown.typed_search_attributes[KEYWORD] == "red"
    assert shown.info.last_updated_at is not None
    with raises_status(RPCStatusCode.FAILED_PRECONDITION):
        await client.workflow_service.update_schedule(
            UpdateScheduleRequest(
                namespace="default",
                schedule_id=name,
                schedule=shown.raw_description.schedule,
                conflict_token=stale,
                request_id="stale",
            )
        )
    await handle.pause(note="not now")
    state = (await handle.describe()).schedule.state
    assert state.paused and state.note == "not now"
    await handle.unpause(note="go on")
    state = (await handle.describe()).schedule.state
    assert not state.paused and state.note == "go on"
    await handle.delete()


async def test_lists_and_counts(client: Client, name: str) -> None:
    """Page by page, by filters; workflows' lists do not have them."""
    colours = ["red", "blue", "red"]
    for n, colour in enumerate(colours):
        await client.create_schedule(
            f"{name}-{n}",
            schedule(name, spec=every(HOUR), state=ScheduleState(paused=n == 1, note="n")),
            memo={"n": n},
            search_attributes=TypedSearchAttributes([SearchAttributePair(KEYWORD, colour)]),
        )
    mine = f"ScheduleId STARTS_WITH '{name}'"

    async def ids(query: str) -> list[str]:
        found = await client.list_schedules(page_size=2, query=query)
        return sorted([entry.id async for entry in found])

    async def there() -> bool:
        return await ids(mine) == [f"{name}-{n}" for n in range(3)]

    await eventually(there, "all three")
    assert await ids(f"{mine} AND EverspanKeyword = 'red'") == [f"{name}-0", f"{name}-2"]
    assert await ids(f"ScheduleId = '{name}-2'") == [f"{name}-2"]
    paused = [
        e async for e in await client.list_schedules(f"{mine} AND TemporalSchedulePaused = true")
    ]
    assert [entry.id for entry in paused] == [f"{name}-1"]
    entry = paused[0]
    assert entry.schedule is not None and entry.info is not None
    assert entry.schedule.state.paused and entry.schedule.state.note == "n"
    assert entry.schedule.action.workflow == "Counter"
    assert entry.schedule.spec.intervals == [ScheduleIntervalSpec(every=HOUR)]
    assert len(entry.info.next_action_times) == 5
    assert await entry.memo() == {"n": 1}
    assert entry.typed_search_attributes[KEYWORD] == "blue"
    request = CountSchedulesRequest(namespace="default", query=mine)
    assert (await client.workflow_service.count_schedules(request)).count == 3
    with raises_status(RPCStatusCode.INVALID_ARGUMENT):
        await ids("WorkflowType = 'Counter'")
    system = "WorkflowId STARTS_WITH 'temporal-sys-scheduler'"
    assert [w async for w in client.list_workflows(system)] == []
    for n in range(3):
        await client.get_schedule_handle(f"{name}-{n}").delete()


async def test_matching_times(client: Client, name: str) -> None:
    """Half past two comes at three in spring and comes once in autumn, in New York."""
    spec = ScheduleSpec(cron_expressions=["30 2 * * *"], time_zone_name="America/New_York")
    handle = await client.create_schedule(name, schedule(name, spec=spec))

    async def times(start: datetime, end: datetime) -> list[str]:
        request = ListScheduleMatchingTimesRequest(namespace="default", schedule_id=name)
        request.start_time.FromDatetime(start)
        request.end_time.FromDatetime(end)
        answer = await client.workflow_service.list_schedule_matching_times(request)
        return [time.ToDatetime().isoformat() for time in answer.start_time]

    spring = datetime(2024, 3, 9)
    assert await times(spring, spring + timedelta(days=3)) == [
        "2024-03-09T07:30:00",
        "2024-03-10T07:00:00",
        "2024-03-11T06:30:00",
    ]
    autumn = datetime(2024, 11, 2)
    assert await times(autumn, autumn + timedelta(days=2)) == [
        "2024-11-02T06:30:00",
        "2024-11-03T07:30:00",
    ]
    await handle.delete()


async def test_skip_and_running(client: Client, name: str) -> None:
    """A workflow that takes longer than its interval: times meanwhile are skipped and counted."""
    async with working(client, name, [Counter]):
        handle = await client.create_schedule(name, schedule(name, "when told", every(SECOND)))
        shown = await described(handle, lambda d: d.info.num_actions_skipped_overlap >= 2, "skips")
        assert shown.info.num_actions == 1
        [running] = shown.info.running_actions
        await client.get_workflow_handle(running.workflow_id).signal(Counter.end, "end")
        await described(handle, lambda d: d.info.num_actions >= 2, "the next one")
        await handle.delete()


@pytest.mark.parametrize(
    ("policy", "before", "waiting"),
    [
        (ScheduleOverlapPolicy.SKIP, [WorkflowExecutionStatus.RUNNING], 0),
        (ScheduleOverlapPolicy.BUFFER_ONE, [WorkflowExecutionStatus.RUNNING], 1),
        (ScheduleOverlapPolicy.BUFFER_ALL, [WorkflowExecutionStatus.RUNNING], 2),
        (
            ScheduleOverlapPolicy.CANCEL_OTHER,
            [WorkflowExecutionStatus.CANCELED] * 2 + [WorkflowExecutionStatus.RUNNING],
            0,
        ),
        (
            ScheduleOverlapPolicy.TERMINATE_OTHER,
            [WorkflowExecutionStatus.TERMINATED] * 2 + [WorkflowExecutionStatus.RUNNING],
            0,
        ),
        (ScheduleOverlapPolicy.ALLOW_ALL, [WorkflowExecutionStatus.RUNNING] * 3, 0),
    ],
    ids=lambda value: getattr(value, "name", None),
)
async def test_overlap(
    client: Client,
    name: str,
    policy: ScheduleOverlapPolicy,
    before: list[WorkflowExecutionStatus],
    waiting: int,
) -> None:
    """What becomes of three actions, the first of which does not end by itself."""
    async with working(client, name, [Counter]):
        asked = schedule(
            name,
            "when told",
            every(HOUR),
            SchedulePolicy(overlap=policy),
            ScheduleState(paused=True),
        )
        handle = await client.create_schedule(name, asked)
        for n in range(3):
            at = LONG_AGO + n * HOUR
            await handle.backfill(ScheduleBackfill(at, at))
            # The next one is to find this one running, or left out.
            known = min(n + 1, len(before))
            await described(handle, lambda d: d.info.num_actions == known, f"{known} actions")

        async def reached() -> bool:
            return await statuses(client, handle) == before

        await eventually(reached, f"{[status.name for status in before]}")
        info = (await handle.describe()).raw_description.info
        assert info.buffer_size == waiting
        for n in range(waiting):
            last = info.recent_actions[-1].start_workflow_result.workflow_id
            await client.get_workflow_handle(last).signal(Counter.end, "end")
            info = (
                await described(handle, lambda d: d.info.num_actions == n + 2, "the next one")
            ).raw_description.info
        await handle.delete()


async def test_pause_on_failure_and_last_result(client: Client, name: str) -> None:
    """A failure pauses the schedule and says so; the next run has the result before it."""
    async with working(client, name, [Counter]):
        policy = SchedulePolicy(pause_on_failure=True)
        asked = schedule(name, "when told", every(HOUR), policy)
        handle = await client.create_schedule(name, asked)
        for n, how in enumerate(["end", "fail", "end"]):
            at = LONG_AGO + n * HOUR
            await handle.backfill(ScheduleBackfill(at, at))
            shown = await described(handle, lambda d: d.info.num_actions == n + 1, "an action")
            run = client.get_workflow_handle(shown.info.recent_actions[-1].action.workflow_id)
            await run.signal(Counter.end, how)
            shown = await described(handle, lambda d: not d.info.running_actions, "its end")
            assert shown.schedule.state.paused == (n > 0)
        assert (shown.schedule.state.note or "").endswith("as told")
        assert await run.result() == 2
        await handle.delete()


async def test_limited_actions_and_original_id(client: Client, name: str) -> None:
    """Two actions and no more, under the workflow's own ID."""
    async with working(client, name, [Counter]):
        state = ScheduleState(limited_actions=True, remaining_actions=2)
        asked = await schedule(name, spec=every(SECOND), state=state)._to_proto(client)
        asked.policies.keep_original_workflow_id = True
        handle = await client.create_schedule(
            name, schedule(name, state=ScheduleState(paused=True))
        )
        request = UpdateScheduleRequest(namespace="default", schedule_id=name, request_id="r")
        request.schedule.CopyFrom(ScheduleProto.FromString(asked.SerializeToString()))
        await client.workflow_service.update_schedule(request)
        shown = await described(handle, lambda d: d.info.num_actions == 2, "two actions")
        assert {a.action.workflow_id for a in shown.info.recent_actions} == {f"{name}-wf"}
        assert shown.schedule.state.remaining_actions == 0
        assert shown.info.next_action_times == []
        await handle.delete()


async def test_triggers_within_a_second(client: Client, name: str) -> None:
    """Each starts a workflow, and takes nothing from what the spec is to start."""
    async with working(client, name, [Counter]):
        for policy in (ScheduleOverlapPolicy.ALLOW_ALL, ScheduleOverlapPolicy.BUFFER_ALL):
            state = ScheduleState(limited_actions=True, remaining_actions=5)
            asked = schedule(name, spec=every(HOUR), policy=SchedulePolicy(policy), state=state)
            handle = await client.create_schedule(f"{name}-{policy.name}", asked)
            await asyncio.gather(*(handle.trigger() for _ in range(5)))
            shown = await described(handle, lambda d: d.info.num_actions == 5, "five actions")
            ids = {action.action.workflow_id for action in shown.info.recent_actions}
            assert len(ids) == 5 and shown.info.num_actions_skipped_overlap == 0
            assert shown.schedule.state.remaining_actions == 5
            await handle.delete()


async def test_lists_show_times_to_come(client: Client, name: str) -> None:
    """Also of a schedule that is paused, and so does not change."""
    paused = schedule(name, spec=every(SECOND), state=ScheduleState(paused=True))
    handle = await client.create_schedule(name, paused)

    async def next_times() -> list[datetime]:
        found = await client.list_schedules(query=f"ScheduleId = '{name}'")
        [entry] = [entry async for entry in found]
        assert entry.info is not None
        return list(entry.info.next_action_times)

    first = await next_times()
    for _ in range(3):
        asked = datetime.now(timezone.utc)
        times = await next_times()
        assert len(times) == 5 and times[0] > asked - SECOND / 10
        await eventually(lambda: datetime.now(timezone.utc) > times[0] + SECOND, "the next time")
    assert (await next_times())[0] > first[0]
    await handle.delete()


async def test_bad_ones_are_refused(client: Client, name: str) -> None:
    """With what is wrong."""
    bad = [
        (ScheduleSpec(cron_expressions=["61 * * * *"]), "Invalid schedule spec"),
        (every(timedelta(milliseconds=1)), "interval is too small"),
        (ScheduleSpec(time_zone_name="Middle/Earth"), "unknown time zone Middle/Earth"),
    ]
    for spec, reason in bad:
        with raises_status(RPCStatusCode.INVALID_ARGUMENT, match=reason):
            await client.create_schedule(name, schedule(name, spec=spec))
    with raises_status(RPCStatusCode.INVALID_ARGUMENT, match="ScheduleId is not set"):
        await client.create_schedule("", schedule(name))


async def test_a_blank_workflow_id_is_filled_in(client: Client, name: str) -> None:
    """The workflow is named after the schedule, also when an update leaves its ID blank."""
    # A trigger is not skipped because the workflow of the one before still runs.
    nameless = schedule(name, policy=SchedulePolicy(overlap=ScheduleOverlapPolicy.ALLOW_ALL))
    assert isinstance(nameless.action, ScheduleActionStartWorkflow)
    nameless.action.id = ""
    async with working(client, name, [Counter]):
        handle = await client.create_schedule(name, nameless)
        for n in (1, 2):
            await handle.trigger()
            shown = await described(handle, lambda d, n=n: d.info.num_actions == n, "an action")
            id = shown.info.recent_actions[-1].action.workflow_id
            assert id.startswith(f"{name}-20")
            assert isinstance(shown.schedule.action, ScheduleActionStartWorkflow)
            assert shown.schedule.action.id == name
            await handle.update(lambda _: ScheduleUpdate(schedule=nameless))
        await handle.delete()


async def test_killed_again_and_again(durable_server: Process) -> None:
    """No second is lost or doubled while the server dies: late ones are caught up with."""
    client = await Client.connect(durable_server.address)
    name = "survivor"
    policy = SchedulePolicy(overlap=ScheduleOverlapPolicy.ALLOW_ALL)
    async with working(client, name, [Counter]):
        handle = await client.create_schedule(
            name, schedule(name, spec=every(SECOND), policy=policy)
        )
        for n in range(3):
            await described(handle, lambda d: d.info.num_actions >= 2 * (n + 1), "more actions")
            await asyncio.to_thread(durable_server.restart)
        await described(handle, lambda d: d.info.num_actions >= 8, "more actions")
        await handle.pause()
        shown = await handle.describe()

        async def all_there() -> list[datetime] | None:
            query = f"TemporalScheduledById = '{name}'"
            runs = [run async for run in client.list_workflows(query)]
            times = [run.search_attributes["TemporalScheduledStartTime"][0] for run in runs]
            return sorted(times) if len(times) >= shown.info.num_actions else None  # type: ignore[type-var]

        times = await eventually(all_there, "the workflows")
        assert times == [times[0] + n * SECOND for n in range(len(times))]
