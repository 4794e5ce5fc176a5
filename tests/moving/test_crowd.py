"""Many workflows in all states move while clients signal them, and the command is killed.

EVERSPAN_CROWD is their number.
"""

from __future__ import annotations

import asyncio
import itertools
import os
import random
import uuid
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field
from typing import Any

from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.workflowservice import v1 as api
from temporalio.client import Client, WorkflowExecutionStatus, WorkflowUpdateStage
from temporalio.service import RPCError, RPCStatusCode

from deployments import Pinned, Shop
from helpers import PATIENCE, kind, kinds
from pair import Pair
from support.moving.clients import only, settled
from support.polling import eventually
from support.timing import sized
from travellers import (
    LANGUAGES,
    OUTCOMES,
    Arrival,
    Traveller,
    Trip,
    build_go_worker,
    connect,
    workers,
)

# 24 have each state in each language.
CROWD = int(os.environ.get("EVERSPAN_CROWD", sized(24, 48)))
# Timers and attempts last about as long as the preparation and the move.
SECONDS = 8 + max(CROWD, 48) / 5
AT_ONCE = 8
KILLS_MAX = 200


@dataclass
class Party:
    """A workflow, its child if it has one, and the signals that a server has acknowledged."""

    id: str
    state: str
    queue: str
    child: str = ""
    words: list[str] = field(default_factory=list)
    is_paused: bool = False

    @property
    def ids(self) -> list[str]:
        return [self.id, self.child] if self.child else [self.id]


def parties(name: str, states: list[str]) -> list[Party]:
    """Each state in each language, in turn. The query selects the IDs that begin with `name`."""
    made = []
    choices = itertools.cycle(itertools.product(states, LANGUAGES))
    for number, (state, language) in enumerate(itertools.islice(choices, CROWD)):
        inside, outside = f"{name}-{number}", f"outside-{name}-{number}"
        ids = {"parent": (inside, outside), "child": (outside, inside)}
        own, child = ids.get(state, (inside, ""))
        made.append(Party(own, state, f"{name}-{language}", child))
    return made


async def each(items: Iterable[Any], work: Callable[[Any], Awaitable[Any]]) -> None:
    left = iter(items)

    async def take() -> None:
        for item in left:
            await work(item)

    await asyncio.gather(*(take() for _ in range(AT_ONCE)))


async def prepare(old: Client, party: Party) -> None:
    """Starts a workflow, and brings it into its state."""
    trip = Trip(party.state, SECONDS, party.child)
    await old.start_workflow(Traveller.run, trip, id=party.id, task_queue=party.queue)
    handle, service = old.get_workflow_handle(party.id), old.workflow_service
    execution = WorkflowExecution(workflow_id=party.id)

    async def is_there() -> bool:
        if party.state in ("retry", "under-way", "paused-activity"):
            pending = (await handle.describe()).raw_description.pending_activities
            return bool(pending) and bool(pending[0].heartbeat_details.payloads)
        seen = await kinds(handle)
        has_child = not party.child or "CHILD_WORKFLOW_EXECUTION_STARTED" in seen
        is_last_run = "WORKFLOW_EXECUTION_CONTINUED_AS_NEW" not in seen
        return has_child and is_last_run and "WORKFLOW_TASK_COMPLETED" in seen

    await eventually(is_there, f"{party.id} in the state {party.state}", every=0.1)
    if party.state == "update":
        accepted = WorkflowUpdateStage.ACCEPTED
        await handle.start_update(Traveller.answer, id="asked", wait_for_stage=accepted)
    elif party.state == "paused-activity":
        await service.pause_activity(
            api.PauseActivityRequest(namespace="default", execution=execution, type="cross")
        )
    elif party.state == "reset":
        await service.reset_workflow_execution(
            api.ResetWorkflowExecutionRequest(
                namespace="default",
                workflow_execution=execution,
                workflow_task_finish_event_id=4,
                request_id=party.id,
            )
        )
    elif party.state == "paused":
        pause = api.PauseWorkflowExecutionRequest(
            namespace="default", workflow_id=party.id, request_id="pause"
        )
        try:
            await service.pause_workflow_execution(pause)
            party.is_paused = True
        except RPCError as error:
            # A Temporal server has pauses switched off by default.
            assert error.status == RPCStatusCode.UNIMPLEMENTED, error


async def signal(old: Client, new: Client, party: Party) -> None:
    """Signals a workflow where it is. One on its way makes the client wait."""
    word = str(len(party.words))
    request = api.SignalWorkflowExecutionRequest(
        namespace="default",
        workflow_execution=WorkflowExecution(workflow_id=party.id),
        signal_name="hear",
        input=await old.data_converter.encode_wrapper([word]),
        request_id=str(uuid.uuid4()),
    )

    async def is_taken() -> bool:
        try:
            await old.workflow_service.signal_workflow_execution(request, retry=True)
            return True
        except RPCError as error:
            assert error.status == RPCStatusCode.NOT_FOUND, error
        try:
            await new.workflow_service.signal_workflow_execution(request)
            return True
        except RPCError as error:
            assert error.status == RPCStatusCode.UNAVAILABLE, error
            return False

    await eventually(is_taken, f"a signal to {party.id}", SECONDS + PATIENCE, every=0.05)
    party.words.append(word)


async def move(pair: Pair, name: str, old: Client, new: Client) -> int:
    """Repeats the command until it ends before it is killed. Returns how often it was killed."""
    chance = random.Random(int(os.environ.get("EVERSPAN_SEED", "1")))
    checked: set[str] = set()
    for kills in range(KILLS_MAX):
        nowhere = asyncio.subprocess.DEVNULL
        command = await asyncio.create_subprocess_exec(*pair.command(*only(name)), stdout=nowhere)
        # On a slow machine, later tries get the time that they need.
        lasts = chance.uniform(0.1, 0.3 + CROWD / 200) * 1.1**kills
        try:
            assert await asyncio.wait_for(command.wait(), lasts) == 0
            return kills
        except asyncio.TimeoutError:
            if command.returncode is None:
                command.kill()
            await command.wait()
        # Copies that stand still are not in this list.
        async for run in new.list_workflows(f"TaskQueue STARTS_WITH '{name}'"):
            if run.id not in checked:
                checked.add(run.id)
                status = (await old.get_workflow_handle(run.id).describe()).status
                assert status == WorkflowExecutionStatus.TERMINATED, f"{run.id} lives twice"
    raise AssertionError("the command never ends")


async def compare(old: Client, new: Client, workflow_id: str) -> None:
    """The run has the same ID, and all its events but the one that ended it on the old server."""
    there = old.get_workflow_handle(workflow_id)
    *before, end = await settled(there)
    assert kind(end) == "WORKFLOW_EXECUTION_TERMINATED", workflow_id
    here = new.get_workflow_handle(workflow_id, run_id=(await there.describe()).run_id)
    assert (await settled(here))[: len(before)] == before, workflow_id


async def release(new: Client, party: Party) -> None:
    """Ends all that the workflow waits for, but time."""
    service, handle = new.workflow_service, new.get_workflow_handle(party.id)
    if party.state == "paused-activity":
        assert (await handle.describe()).raw_description.pending_activities[0].paused
        execution = WorkflowExecution(workflow_id=party.id)
        await service.unpause_activity(
            api.UnpauseActivityRequest(namespace="default", execution=execution, type="cross")
        )
    if party.is_paused:
        await service.unpause_workflow_execution(
            api.UnpauseWorkflowExecutionRequest(
                namespace="default", workflow_id=party.id, request_id="unpause"
            )
        )
    for workflow_id in party.ids:
        await new.get_workflow_handle(workflow_id).signal(Traveller.hear, "end")


async def check(new: Client, party: Party) -> None:
    handle = new.get_workflow_handle(party.id, result_type=Arrival)
    arrival = await asyncio.wait_for(handle.result(), 2 * SECONDS + PATIENCE)
    assert arrival == Arrival(OUTCOMES[party.state], [*party.words, "end"]), party
    if party.state == "update":
        assert await handle.get_update_handle("asked").result() == "answered"
    if party.state == "timer":
        times = {kind(event): event.event_time.ToMilliseconds() for event in await settled(handle)}
        assert times["TIMER_FIRED"] - times["TIMER_STARTED"] >= int(SECONDS * 1000) - 1, party


async def test_a_crowd_moves(pair: Pair, name: str) -> None:
    go = build_go_worker()
    old, new = await connect(pair.old.address), await connect(pair.new.address)
    lacking = [] if pair.has("PauseActivity") else ["paused-activity"]
    states = [state for state in OUTCOMES if state not in lacking]
    crowd, there, here = parties(name, states), Shop(old, name), Shop(new, name)
    pins = CROWD // 24 if pair.has("DescribeWorkerDeploymentVersion") else 0
    pinned = [f"{name}-pinned-{number}" for number in range(pins)]

    async def pin(workflow_id: str) -> None:
        handle = await old.start_workflow(Pinned.run, [], id=workflow_id, task_queue=there.name)

        async def has_version() -> bool:
            return "WORKFLOW_TASK_COMPLETED" in await kinds(handle)

        await eventually(has_version, f"the first task of {workflow_id}")

    if pinned:
        async with there.workers("1"):
            await there.current("1")
            await each(pinned, pin)
    async with workers(pair.old.address, name, "old", go):
        await each(crowd, lambda party: prepare(old, party))
    ids = [*pinned, *(workflow_id for party in crowd for workflow_id in party.ids)]

    async def is_listed() -> bool:
        plan = await asyncio.to_thread(pair.plan, *only(name))
        assert plan["refused"] == 0, plan
        return plan["runs"] == len(ids)

    await eventually(is_listed, "all workflows in the plan")

    moving = asyncio.create_task(move(pair, name, old, new))

    async def talk(share: list[Party]) -> None:
        for party in itertools.cycle(share):
            if moving.done():
                return
            await signal(old, new, party)
            await asyncio.sleep(0.02)

    await asyncio.gather(*(talk(crowd[start::AT_ONCE]) for start in range(AT_ONCE)))
    kills = await moving
    assert kills > 0
    await each(ids, lambda workflow_id: compare(old, new, workflow_id))

    async def check_pinned(workflow_id: str) -> None:
        handle = new.get_workflow_handle(workflow_id)
        await handle.signal("step", "tell")
        await handle.signal("step", "end")
        assert await handle.result() == ["1"]

    async with workers(pair.new.address, name, "new", go), here.workers("1"), here.workers("2"):
        await here.current("2")
        await each(crowd, lambda party: release(new, party))
        await each(pinned, check_pinned)
        await each(crowd, lambda party: check(new, party))
    counted = await new.count_workflows(f"TaskQueue STARTS_WITH '{name}' GROUP BY ExecutionStatus")
    by_status = {group.group_values[0]: group.count for group in counted.groups}
    # The others are the copies of earlier runs.
    assert by_status["Completed"] == len(ids) and "Running" not in by_status
    signals, paused = sum(len(p.words) for p in crowd), sum(p.is_paused for p in crowd)
    print(f"{len(ids)} workflows, {paused} paused; {signals} signals, {kills} kills")
