"""A schedule loses no action and repeats none, wherever its move or its undo is interrupted."""

# Tests name the imported fixture `move` as a parameter.
# ruff: noqa: F811

from __future__ import annotations

import asyncio
from datetime import datetime, timezone

import pytest
from temporalio.api.workflowservice.v1 import ListScheduleMatchingTimesRequest
from temporalio.client import (
    Schedule,
    ScheduleActionStartWorkflow,
    ScheduleBackfill,
    ScheduleHandle,
    ScheduleIntervalSpec,
    ScheduleSpec,
    ScheduleUpdate,
    ScheduleUpdateInput,
)
from temporalio.client import ScheduleOverlapPolicy as Overlap

from pair import Pair
from relay import Unauthorized, relay
from support.harness import Server
from support.moving.schedules import (
    DAY,
    SECOND,
    Move,
    Tick,
    always_from_both,
    has_none_running,
    move,  # noqa: F401
    own_move,
    quickly_from_both,
    temporal,  # noqa: F401
    times,
    working,
)
from support.polling import eventually
from support.timing import long_case

pytestmark = pytest.mark.overlap(move=own_move)
from_temporal = pytest.mark.parametrize("move", ["temporal"], indirect=True)


async def pass_seconds(count: int) -> None:
    end = datetime.now(timezone.utc) + count * SECOND
    await eventually(lambda: datetime.now(timezone.utc) > end, "times that pass")


async def skips_two(handle: ScheduleHandle) -> None:
    """Waits until a schedule has skipped two more times."""
    before = (await handle.describe()).info.num_actions_skipped_overlap

    async def has_skipped() -> bool:
        return (await handle.describe()).info.num_actions_skipped_overlap >= before + 2

    await eventually(has_skipped, "two skipped times", every=0.3)


@always_from_both
async def test_a_schedule_keeps_its_jitter(move: Move) -> None:
    await move.create(DAY, Overlap.SKIP, jitter=DAY / 2)
    before = (await move.there.describe()).info.next_action_times
    report = await move.run()
    here = await move.here.describe()
    assert here.info.next_action_times == before
    assert (here.schedule.state.note, here.schedule.state.paused) == ("mine", False)
    assert (await move.there.describe()).schedule.state.paused
    assert (report["verified_schedules"], report["schedule_faults"]) == (1, [])


async def test_the_comparison_finds_other_times(move: Move) -> None:
    await move.create(DAY, Overlap.SKIP, jitter=DAY / 2)
    await move.run()
    schedule = (await move.here.describe()).schedule
    await move.here.delete()
    await move.new.create_schedule("ticks", schedule)
    [fault] = (await move.run(fails=True))["schedule_faults"]
    assert fault["schedule_id"] == "ticks" and "next actions differ" in fault["reason"]


@pytest.mark.parametrize(
    ("overlap", "call"),
    [
        (Overlap.ALLOW_ALL, ("ImportSchedule", 2)),
        long_case(Overlap.ALLOW_ALL, ("PatchSchedule", 1)),
        long_case(Overlap.BUFFER_ALL, ("PatchSchedule", 1)),
        (Overlap.BUFFER_ALL, ("TerminateWorkflowExecution", 1)),
    ],
)
async def test_each_second_has_one_workflow(
    move: Move, overlap: Overlap, call: tuple[str, int]
) -> None:
    await move.create(SECOND, overlap, jitter=SECOND)
    await pass_seconds(2)
    await move.kill_after(*call)
    await pass_seconds(2)
    await move.run()
    await move.is_gapless(move.new)


async def test_a_buffer_that_the_paused_schedule_drops_is_not_lost(move: Move) -> None:
    await move.create(SECOND, Overlap.BUFFER_ALL)
    await pass_seconds(4)
    await move.kill_after("PatchSchedule", 1)
    async with working(move.old):
        await eventually(lambda: has_none_running(move.old), "the end of the first workflow")
    await move.run()
    await move.is_gapless(move.new)


@always_from_both
async def test_a_moved_workflow_counts_for_the_overlap_policy(move: Move) -> None:
    await move.create(SECOND, Overlap.SKIP)
    [first] = await times(move.old)
    await move.run()
    await skips_two(move.here)
    assert await times(move.new) == [first]
    skipped = datetime.now(timezone.utc)

    async def has_two() -> bool:
        return len(await move.completed()) >= 2

    async with working(move.new):
        await eventually(has_two, "the next workflow")
    second = (await move.completed())[1]
    assert second > skipped - SECOND
    assert await move.new.get_workflow_handle(f"tick-{second:%Y-%m-%dT%H:%M:%SZ}").result() == 2


@pytest.mark.parametrize("overlap", [Overlap.TERMINATE_OTHER, Overlap.CANCEL_OTHER])
@from_temporal
async def test_a_moved_workflow_makes_room(move: Move, overlap: Overlap) -> None:
    await move.create(DAY, overlap)
    await move.backfill(1, overlap)
    await move.run()
    await move.here.trigger()
    moved = move.new.get_workflow_handle("tick-2020-01-01T00:00:00Z")

    async def is_told() -> bool:
        return "by schedule overlap policy" in (await moved.fetch_history()).to_json()

    await eventually(is_told, "the order to end")


@pytest.mark.parametrize(
    "call",
    [("DeleteSchedule", 1), *map(long_case, [None, ("PatchSchedule", 1), ("CreateSchedule", 1)])],
)
@always_from_both
async def test_a_backfill_runs_once(move: Move, call: tuple[str, int] | None) -> None:
    await move.create(DAY, Overlap.BUFFER_ALL)
    days = await move.backfill(45, Overlap.BUFFER_ALL)
    if call:
        await move.kill_after(*call)
    await move.run()
    assert await times(move.new) == days[:1]
    await move.work_off(move.new, days)
    assert await move.new.get_workflow_handle("tick-2020-02-14T00:00:00Z").result() == 45


@from_temporal
async def test_a_backfill_that_is_starting_workflows_runs_once(move: Move) -> None:
    await move.create(DAY, Overlap.SKIP)
    days = await move.backfill(200, Overlap.ALLOW_ALL)
    await move.run()
    assert (await move.old.count_workflows("WorkflowType = 'Tick'")).count < len(days)
    await move.run()
    async with working(move.new):

        async def has_all() -> bool:
            return len(await move.completed()) >= len(days)

        await eventually(has_all, "all days", timeout=90, every=0.5)
    assert await move.completed() == days
    assert (await move.here.describe()).info.num_actions == len(days)


@from_temporal
async def test_a_schedule_with_a_hidden_buffer_stays_with_its_workflow(move: Move) -> None:
    await move.create(DAY, Overlap.BUFFER_ALL)
    days = await move.backfill(3, Overlap.BUFFER_ALL)

    def hide(_: str, answer: bytes) -> None:
        if b"StartScheduleArgs" in answer:
            raise Unauthorized

    with relay(move.pair.old.address, hide) as old:
        move.pair = Pair(Server(old), move.pair.new)
        for report in (await move.run("--plan"), await move.run(fails=True)):
            [refused] = report["refused_schedules"]
            assert "buffered actions" in refused["reason"]
            assert (report["runs"], report["refused"]) == (0, 1)
        assert not (await move.there.describe()).schedule.state.paused
        await move.work_off(move.old, days)

        async def can_move() -> bool:
            return not (await move.run("--plan"))["refused_schedules"]

        await eventually(can_move, "the end of the backfill", every=1)
        assert (await move.run())["verified_schedules"] == 1
    await move.here.backfill(ScheduleBackfill(days[-1] + SECOND, days[-1] + DAY))
    await move.work_off(move.new, [*days, days[-1] + DAY])
    assert await move.new.get_workflow_handle("tick-2020-01-04T00:00:00Z").result() == 4


@pytest.mark.parametrize(("overlap", "moved"), [(Overlap.SKIP, 0), (Overlap.ALLOW_ALL, 1)])
@from_temporal
async def test_a_query_leaves_a_watched_workflow(move: Move, overlap: Overlap, moved: int) -> None:
    await move.create(DAY, overlap)
    await move.backfill(1, overlap)
    query = ("--query", "WorkflowType = 'Tick'")
    for report in (await move.run("--plan", *query), await move.run(*query, fails=not moved)):
        assert (report["runs"], report["refused"]) == (moved, 1 - moved)


async def test_a_schedule_goes_on_where_its_workflow_has_stayed(move: Move) -> None:
    await move.create(DAY, Overlap.BUFFER_ALL)
    days = await move.backfill(3, Overlap.BUFFER_ALL)
    rival = await move.new.start_workflow("Rival", id="tick-2020-01-01T00:00:00Z", task_queue="no")
    [refused] = (await move.run(fails=True))["refused_schedules"]
    assert "was not migrated" in refused["reason"]
    await rival.terminate()
    assert not (await move.there.describe()).schedule.state.paused
    await move.work_off(move.old, days)


@pytest.mark.parametrize(
    "call",
    [
        None,
        long_case(("ResetWorkflowExecution", 1)),
        ("ResetWorkflowExecution", 2),
        long_case(("UpdateSchedule", 1)),
        long_case(("PatchSchedule", 1)),
    ],
)
@from_temporal
async def test_undo_gives_the_buffer_back(move: Move, call: tuple[str, int] | None) -> None:
    await move.create(SECOND, Overlap.BUFFER_ALL, jitter=SECOND)
    await pass_seconds(3)
    await move.run()
    await pass_seconds(2)
    if call:
        await move.kill_after(*call, "--undo")
        await pass_seconds(2)
    await move.run("--undo")
    assert len((await move.there.describe()).info.running_actions) == 1
    assert not [one async for one in await move.new.list_schedules()]
    await move.is_gapless(move.old)


@pytest.mark.parametrize("call", [long_case(None), ("DeleteSchedule", 1)])
@always_from_both
async def test_undo_gives_a_backfill_back(move: Move, call: tuple[str, int] | None) -> None:
    await move.create(DAY, Overlap.BUFFER_ALL)
    days = await move.backfill(25, Overlap.BUFFER_ALL)
    await (move.kill_after(*call) if call else move.run())
    await move.run("--undo")
    assert len((await move.there.describe()).info.running_actions) == 1
    await move.work_off(move.old, days)


@pytest.mark.parametrize(
    "call",
    [
        ("ResetWorkflowExecution", 2),
        *map(long_case, [("ImportSchedule", 2), ("UpdateSchedule", 1)]),
    ],
)
@from_temporal
async def test_a_move_follows_an_interrupted_undo(move: Move, call: tuple[str, int]) -> None:
    await move.create(SECOND, Overlap.BUFFER_ALL, jitter=SECOND)
    await move.run()
    await pass_seconds(2)
    await move.kill_after(*call, "--undo")
    await pass_seconds(2)
    await move.run()
    await move.is_gapless(move.new)


async def test_undo_repeats_no_action_of_the_new_server(move: Move) -> None:
    await move.create(SECOND, Overlap.ALLOW_ALL, jitter=SECOND, paused=True)
    await move.run()
    await move.here.unpause()
    await move.is_gapless(move.new)
    await move.run("--undo")
    async with working(move.new):
        await move.is_gapless(move.old)


async def test_limited_actions_add_up(move: Move) -> None:
    await move.create(SECOND, Overlap.BUFFER_ALL, limited_actions=True, remaining_actions=8)
    await pass_seconds(2)
    await move.run()
    await pass_seconds(2)
    await move.run("--undo")

    async def is_spent() -> bool:
        found = await move.there.describe()
        is_idle = not found.schedule.state.remaining_actions and not found.info.running_actions
        return is_idle and len(await move.completed()) >= 8

    async with working(move.old):
        await eventually(is_spent, "eight workflows", timeout=60, every=0.3)
    found = await move.completed()
    assert len(found) == len(set(found)) == 8


@from_temporal
async def test_a_schedule_stays_with_a_workflow_that_began_here(move: Move) -> None:
    await move.create(SECOND, Overlap.SKIP, paused=True)
    await move.run()
    await move.here.unpause()
    await eventually(lambda: times(move.new), "a first workflow")
    [refused] = (await move.run("--undo", fails=True))["refused_schedules"]
    assert "cannot be returned" in refused["reason"]
    await skips_two(move.here)
    assert (await move.there.describe()).schedule.state.paused


async def test_an_update_during_the_move_comes_over(move: Move) -> None:
    await move.create(DAY, Overlap.SKIP)
    await move.backfill(1, Overlap.SKIP)
    await move.kill_after("TerminateWorkflowExecution", 1)

    def weekly(found: ScheduleUpdateInput) -> ScheduleUpdate:
        schedule = found.description.schedule
        schedule.spec = ScheduleSpec(intervals=[ScheduleIntervalSpec(every=7 * DAY)])
        return ScheduleUpdate(schedule)

    await move.there.update(weekly)
    wanted = (await move.there.describe()).info.next_action_times
    assert (await move.run())["verified_schedules"] == 1
    here = await move.here.describe()
    assert here.info.next_action_times == wanted and wanted[1] - wanted[0] == 7 * DAY
    assert (here.schedule.state.note, here.schedule.state.paused) == ("mine", False)


async def test_a_schedule_that_is_unpaused_during_the_move_acts_once(move: Move) -> None:
    await move.create(DAY, Overlap.SKIP)
    await move.backfill(1, Overlap.SKIP)
    loop = asyncio.get_running_loop()

    def unpause(rpc: str, _: bytes) -> None:
        if rpc == "TerminateWorkflowExecution":
            asyncio.run_coroutine_threadsafe(move.there.unpause(), loop).result()

    assert await move.relayed(lambda _: unpause) == 1
    assert (await move.here.describe()).schedule.state.paused
    assert not (await move.there.describe()).schedule.state.paused


@quickly_from_both
@pytest.mark.parametrize("has_backfill", [False, True])
async def test_an_edited_note_hides_no_schedule(move: Move, has_backfill: bool) -> None:
    await move.create(DAY, Overlap.SKIP)
    if has_backfill:
        await move.backfill(3, Overlap.BUFFER_ALL)
    await move.run()
    await move.there.pause(note="ask Ada")
    assert (await move.run())["verified_schedules"] == 1
    assert (await move.there.describe()).schedule.state.note == "ask Ada"
    await move.run("--undo")
    state = (await move.there.describe()).schedule.state
    assert (state.note, state.paused) == ("mine", False)


@from_temporal
async def test_a_strict_plan_fails_if_a_schedule_id_is_taken(move: Move) -> None:
    await move.create(DAY, Overlap.SKIP)
    await move.run("--plan", "--strict")
    action = ScheduleActionStartWorkflow(Tick.run, id="tick", task_queue="ticks")
    await move.new.create_schedule("ticks", Schedule(action, ScheduleSpec()))
    assert (await move.run("--plan", "--strict", fails=True))["refused_schedules"]


@from_temporal
async def test_a_migrated_schedule_runs_once_a_day_across_clock_changes(move: Move) -> None:
    """Its next ten actions always include a change, about which the servers disagree."""
    action = ScheduleActionStartWorkflow(Tick.run, id="tick", task_queue="ticks")
    zones = {"Europe/Berlin": 2, "Europe/London": 1, "Australia/Sydney": 2, "America/New_York": 1}
    for zone, hour in zones.items():
        spec = ScheduleSpec(cron_expressions=[f"30 {hour} * 3,4,10,11 Sun"], time_zone_name=zone)
        await move.old.create_schedule(zone, Schedule(action, spec))

    async def is_listed() -> bool:
        return len([one async for one in await move.old.list_schedules()]) == len(zones)

    await eventually(is_listed, "all in the list")
    await move.run()
    year = {"start_time": datetime(2035, 1, 1), "end_time": datetime(2036, 1, 1)}
    for zone in zones:
        call = ListScheduleMatchingTimesRequest(namespace=move.namespace, schedule_id=zone, **year)
        before = await move.old.workflow_service.list_schedule_matching_times(call)
        after = await move.new.workflow_service.list_schedule_matching_times(call)
        old, new = ({at.ToJsonString() for at in one.start_time} for one in (before, after))
        assert len(new) == 17, "the Sundays of these months"
        assert 0 < len(old ^ new) <= 3, zone
