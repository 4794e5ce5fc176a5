"""Running workflows come over from another server, and go on where they were."""

from __future__ import annotations

import asyncio
from datetime import timedelta
from typing import Any

import pytest
from temporalio.api.workflowservice.v1 import PauseActivityRequest
from temporalio.client import WorkflowExecutionStatus, WorkflowUpdateStage
from temporalio.common import SearchAttributePair, TypedSearchAttributes
from temporalio.service import RPCError, RPCStatusCode

from helpers import PATIENCE, await_event, events, kind, kinds
from movable import QUEUE, Acts, Chain, Parent, Sleeps, Waits
from pair import Pair
from support.moving.clients import WORD, clients, only, same, settled, workers
from support.polling import eventually
from support.rpcs import reset_request


async def test_a_waiting_workflow_goes_on(pair: Pair, name: str) -> None:
    old, new = await clients(pair)
    async with workers(old):
        handle = await old.start_workflow(
            Waits.run,
            id=name,
            task_queue=QUEUE,
            memo={"note": "kept"},
            search_attributes=TypedSearchAttributes([SearchAttributePair(WORD, "red")]),
        )
        await handle.signal(Waits.hear, "before")
        await eventually(lambda: handle.query(Waits.words), "the signal")
    before = await settled(handle)

    plan = pair.plan(*only(name))
    assert (plan["runs"], plan["refused"]) == (1, 0), plan
    assert plan["events"] == len(before) and QUEUE in plan["task_queues"]
    with pytest.raises(RPCError):
        await new.get_workflow_handle(name).describe()

    assert pair.run(*only(name))["runs"] == 1
    moved = new.get_workflow_handle(name, run_id=handle.result_run_id)
    described = await moved.describe()
    assert described.status == WorkflowExecutionStatus.RUNNING
    assert await described.memo() == {"note": "kept"}
    assert described.typed_search_attributes[WORD] == "red"
    await same(moved, before)
    listed = [
        run.id
        async for run in new.list_workflows(f"EverspanKeyword = 'red' AND WorkflowId = '{name}'")
    ]
    assert listed == [name]
    ended = await handle.describe()
    assert ended.status == WorkflowExecutionStatus.TERMINATED
    reason = (await events(handle))[-1].workflow_execution_terminated_event_attributes.reason
    assert pair.new.address in reason

    async with workers(new):
        await moved.signal(Waits.hear, "end")
        assert await moved.result() == ["before", "end"]
    # A repeated command finds nothing to do.
    assert pair.run(*only(name))["runs"] == 0


async def test_timers_fire_when_they_are_due(pair: Pair, name: str) -> None:
    old, new = await clients(pair)
    async with workers(old):
        handle = await old.start_workflow(Sleeps.run, 6.0, id=name, task_queue=QUEUE)
        await await_event(handle, "TIMER_STARTED")
    assert pair.run(*only(name))["runs"] == 1
    moved = new.get_workflow_handle(name)
    async with workers(new):
        await moved.result()
    found = {kind(event): event for event in await events(moved)}
    waited = (
        found["TIMER_FIRED"].event_time.ToSeconds() - found["TIMER_STARTED"].event_time.ToSeconds()
    )
    assert 6 <= waited < 6 + PATIENCE


async def test_retries_go_on_with_attempts_and_heartbeats(pair: Pair, name: str) -> None:
    old, new = await clients(pair)
    async with workers(old):
        handle = await old.start_workflow(Acts.run, args=["flaky", 5], id=name, task_queue=QUEUE)

        async def tried() -> bool:
            pending = (await handle.describe()).raw_description.pending_activities
            return bool(pending) and pending[0].attempt > 2

        await eventually(tried, "two attempts")
    assert pair.run(*only(name))["runs"] == 1
    moved = new.get_workflow_handle(name)
    pending = (await moved.describe()).raw_description.pending_activities[0]
    assert pending.attempt > 2 and "attempt" in pending.last_failure.message
    async with workers(new):
        assert await moved.result() == [1, 2, 3, 4, 5]


async def test_a_paused_activity_stays_paused(pair: Pair, name: str) -> None:
    pair.needs("PauseActivity")
    old, new = await clients(pair)
    async with workers(old):
        handle = await old.start_workflow(Acts.run, args=["flaky", 90], id=name, task_queue=QUEUE)
        await await_event(handle, "ACTIVITY_TASK_SCHEDULED")
        request = PauseActivityRequest(
            namespace="default", type="flaky", identity="me", reason="later"
        )
        request.execution.workflow_id = name
        await old.workflow_service.pause_activity(request)

        async def is_paused() -> bool:
            pending = (await handle.describe()).raw_description.pending_activities[0]
            return pending.paused and not pending.HasField("last_started_time")

        await eventually(is_paused, "a pause")
    was = (await handle.describe()).raw_description.pending_activities[0]
    assert pair.run(*only(name))["runs"] == 1
    now = (await new.get_workflow_handle(name).describe()).raw_description.pending_activities[0]
    assert now.paused and now.attempt == was.attempt
    assert now.pause_info.manual.reason == "later"
    assert now.pause_info.pause_time == was.pause_info.pause_time


async def test_parents_and_children_move_together(pair: Pair, name: str) -> None:
    old, new = await clients(pair)
    last = f"{name}-2-1-0"
    async with workers(old):
        handle = await old.start_workflow(Parent.run, 2, id=name, task_queue=QUEUE)

        async def is_deep() -> bool:
            try:
                return "WORKFLOW_TASK_COMPLETED" in await kinds(old.get_workflow_handle(last))
            except RPCError:
                return False

        await eventually(is_deep, "the last child")
    before = await settled(handle)
    # The query finds only the last child.
    report = pair.run("--query", f"WorkflowId = '{last}'")
    assert (report["runs"], report["relatives"]) == (4, 3), report
    await same(new.get_workflow_handle(name), before)
    async with workers(new):
        await new.get_workflow_handle(last).signal(Waits.hear, "told")
        await new.get_workflow_handle(last).signal(Waits.hear, "end")
        assert await new.get_workflow_handle(name).result() == "told!"
    assert "CHILD_WORKFLOW_EXECUTION_TERMINATED" not in await kinds(handle)


async def test_an_accepted_update_completes(pair: Pair, name: str) -> None:
    old, new = await clients(pair)
    async with workers(old):
        handle = await old.start_workflow(Waits.run, id=name, task_queue=QUEUE)
        await handle.start_update(
            Waits.answer, "word", id="asked", wait_for_stage=WorkflowUpdateStage.ACCEPTED
        )
    assert pair.run(*only(name))["runs"] == 1
    moved = new.get_workflow_handle(name)
    async with workers(new):
        await moved.signal(Waits.hear, "word")
        assert await moved.get_update_handle("asked").result() == "heard word"


async def test_a_chain_keeps_its_first_run(pair: Pair, name: str) -> None:
    old, new = await clients(pair)
    async with workers(old):
        first = await old.start_workflow(Chain.run, 2, id=name, task_queue=QUEUE)
        latest = old.get_workflow_handle(name)

        async def is_last() -> bool:
            return (await kinds(latest))[-1] == "WORKFLOW_TASK_COMPLETED"

        await eventually(is_last, "the last run")
    was = (await latest.describe()).raw_description.workflow_execution_info
    report = pair.run(*only(name))
    assert (report["runs"], report["closed"]) == (1, 2), report
    moved = new.get_workflow_handle(name)
    info = (await moved.describe()).raw_description.workflow_execution_info
    assert info.execution == was.execution
    assert info.first_run_id == first.result_run_id
    begin = first.result_run_id
    before = await events(old.get_workflow_handle(name, run_id=begin))
    assert kind(before[-1]) == "WORKFLOW_EXECUTION_CONTINUED_AS_NEW"
    await same(new.get_workflow_handle(name, run_id=begin), before)
    async with workers(new):
        await new.get_workflow_handle(name, first_execution_run_id=first.result_run_id).signal(
            Chain.end
        )
        assert await moved.result() == "True"


async def test_a_reset_run_moves(pair: Pair, name: str) -> None:
    old, new = await clients(pair)
    async with workers(old):
        handle = await old.start_workflow(Waits.run, id=name, task_queue=QUEUE)
        await handle.signal(Waits.hear, "once")
        await eventually(lambda: handle.query(Waits.words), "the signal")
        completed = [
            e.event_id for e in await events(handle) if kind(e) == "WORKFLOW_TASK_COMPLETED"
        ]
        request = reset_request(name, completed[0], reason="test", request_id=name)
        await old.workflow_service.reset_workflow_execution(request)
        again = old.get_workflow_handle(name)
        await eventually(lambda: again.query(Waits.words), "the signal again")
    before = await settled(again)
    assert pair.run(*only(name))["runs"] == 1
    moved = new.get_workflow_handle(name)
    await same(moved, before)
    async with workers(new):
        await moved.signal(Waits.hear, "end")
        assert await moved.result() == ["once", "end"]


async def test_signals_that_come_in_between_come_over(pair: Pair, name: str) -> None:
    """Clients signal a workflow all the time, and follow it once the old server has ended it."""
    old, new = await clients(pair)
    async with workers(old):
        await old.start_workflow(Waits.run, id=name, task_queue=QUEUE)
        await await_event(old.get_workflow_handle(name), "WORKFLOW_TASK_COMPLETED")
    sent: list[str] = []

    async def talk() -> None:
        at = old
        while len(sent) < 400:
            word = str(len(sent))
            try:
                await at.get_workflow_handle(name).signal(Waits.hear, word)
            except RPCError as error:
                assert at is old and error.status == RPCStatusCode.NOT_FOUND, error
                at = new
                continue
            sent.append(word)

    talking = asyncio.create_task(talk())
    await eventually(lambda: len(sent) > 50, "some signals")
    report = await asyncio.to_thread(pair.run, *only(name))
    assert report["runs"] == 1, report
    await talking
    moved = new.get_workflow_handle(name)
    async with workers(new):
        await moved.signal(Waits.hear, "end")
        assert await moved.result() == [*sent, "end"]


async def test_a_killed_command_goes_on(pair: Pair, name: str) -> None:
    """No workflow ever lives on both servers, and a repetition moves them all."""
    old, new = await clients(pair)
    async with workers(old):
        for number in range(12):
            await old.start_workflow(Waits.run, id=f"{name}-{number}", task_queue=QUEUE)
        await old.start_workflow(Parent.run, 1, id=f"{name}-parent", task_queue=QUEUE)

        async def is_begun() -> bool:
            found = old.list_workflows(
                f"WorkflowId STARTS_WITH '{name}' AND ExecutionStatus = 'Running'"
            )
            return len([run async for run in found]) == 15

        await eventually(is_begun, "all workflows")
    for pause in (0.05, 0.1, 0.15, 0.2, 0.25, 0.3, 0.4):
        running = await asyncio.create_subprocess_exec(
            *pair.command(*only(name)),
            stdout=asyncio.subprocess.DEVNULL,
            stderr=asyncio.subprocess.DEVNULL,
        )
        await asyncio.sleep(pause)
        if running.returncode is None:
            running.kill()
        await running.wait()
        here = {
            run.id
            async for run in new.list_workflows(
                f"WorkflowId STARTS_WITH '{name}' AND ExecutionStatus = 'Running'"
            )
        }
        there = {
            run.id
            async for run in old.list_workflows(
                f"WorkflowId STARTS_WITH '{name}' AND ExecutionStatus = 'Running'"
            )
        }
        assert not here & there
    await asyncio.to_thread(pair.run, *only(name))
    found = new.list_workflows(f"WorkflowId STARTS_WITH '{name}' AND ExecutionStatus = 'Running'")
    assert len([run async for run in found]) == 15
    async with workers(new):
        for number in range(12):
            await new.get_workflow_handle(f"{name}-{number}").signal(Waits.hear, "end")
        await new.get_workflow_handle(f"{name}-parent-1-0").signal(Waits.hear, "end")
        assert await new.get_workflow_handle(f"{name}-parent").result() == "end!"


async def test_what_has_not_gone_on_can_go_back(pair: Pair, name: str) -> None:
    old, new = await clients(pair)
    async with workers(old):
        for end in ("stays", "returns"):
            await old.start_workflow(Waits.run, id=f"{name}-{end}", task_queue=QUEUE)
            await await_event(old.get_workflow_handle(f"{name}-{end}"), "WORKFLOW_TASK_COMPLETED")
    assert pair.run(*only(name))["runs"] == 2
    stays = new.get_workflow_handle(f"{name}-stays")
    await stays.signal(Waits.hear, "news")
    report = pair.run("--undo", *only(name), fails=True)
    assert (report["returned"], report["refused"]) == (1, 1), report
    running = await new.count_workflows("ExecutionStatus = 'Running'")
    assert report["open_here"] == running.count > 0
    assert "has made progress on the new server" in report["refusals"][0]["reason"]
    with pytest.raises(RPCError):
        await new.get_workflow_handle(f"{name}-returns").describe()
    back = old.get_workflow_handle(f"{name}-returns")
    async with workers(old):
        await back.signal(Waits.hear, "end")
        assert await back.result() == ["end"]


async def test_a_workflow_id_in_use_stays(pair: Pair, name: str) -> None:
    old, new = await clients(pair)
    await new.start_workflow(Waits.run, id=name, task_queue="nobody")
    await old.start_workflow(Waits.run, id=name, task_queue="nobody")
    assert "has the open run" in pair.plan(*only(name))["refusals"][0]["reason"]
    report = pair.run(*only(name), fails=True)
    assert (report["runs"], report["refused"]) == (0, 1), report
    assert (
        await old.get_workflow_handle(name).describe()
    ).status == WorkflowExecutionStatus.RUNNING


async def test_clients_wait_while_a_workflow_is_on_its_way(pair: Pair, name: str) -> None:
    """A copy that an interrupted command left holds its workflow ID, and clients learn why."""
    old, new = await clients(pair)
    await old.start_workflow(Waits.run, id=name, task_queue="nobody")
    # So slow that the copy is there for half a second before the workflow ends.
    running = await asyncio.create_subprocess_exec(
        *pair.command(*only(name), "--rate", "2"),
        stdout=asyncio.subprocess.DEVNULL,
        stderr=asyncio.subprocess.DEVNULL,
    )

    async def is_copied() -> bool:
        found = new.list_workflows("TemporalNamespaceDivision = 'EverspanImport'")
        return name in [run.id async for run in found]

    await eventually(is_copied, "a copy")
    running.kill()
    await running.wait()
    assert (
        await old.get_workflow_handle(name).describe()
    ).status == WorkflowExecutionStatus.RUNNING
    with pytest.raises(RPCError) as refused:
        await new.get_workflow_handle(name).signal(
            Waits.hear, "early", rpc_timeout=timedelta(seconds=1)
        )
    assert refused.value.status in (RPCStatusCode.UNAVAILABLE, RPCStatusCode.DEADLINE_EXCEEDED)
    pair.run("--undo", *only(name))
    assert not [
        run async for run in new.list_workflows("TemporalNamespaceDivision = 'EverspanImport'")
    ]


def names(report: dict[str, Any]) -> str:
    """The text of a refusal."""
    return str(report["error"])


async def test_mistakes_are_named_before_anything_changes(pair: Pair) -> None:
    itself = Pair(pair.new, pair.new)
    assert "the same server" in names(itself.run(fails=True))
    flags = ["--namespace", "nowhere"]
    assert "has no namespace" in names(pair.run(*flags, fails=True))
