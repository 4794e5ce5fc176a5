"""A schedule misses no time, wherever its move is interrupted."""

from __future__ import annotations

import asyncio
import subprocess
from datetime import datetime, timedelta, timezone

import pytest
from google.protobuf.duration_pb2 import Duration
from temporalio.api.workflowservice.v1 import RegisterNamespaceRequest
from temporalio.client import (
    Client,
    Schedule,
    ScheduleActionStartWorkflow,
    ScheduleIntervalSpec,
    ScheduleOverlapPolicy,
    SchedulePolicy,
    ScheduleSpec,
    ScheduleState,
)
from test_settings import connect

from harness import Server
from helpers import eventually
from movable import Waits
from pair import COMMAND_MAX, Pair
from relay import relay

# The calls that change a schedule, in their order.
STEPS = ["copy", "pause", "activate", "backfill", "notes"]
CHANGES = {"CreateSchedule", "PatchSchedule", "UpdateSchedule"}


def kill_after(step: str, pair: Pair, namespace: str) -> None:
    """Begins a move, and kills the command before it learns that a step is done."""
    steps = iter(STEPS)

    def answered(rpc: str, _: bytes) -> None:
        if rpc in CHANGES and next(steps) == step:
            command.kill()

    with relay(pair.old.address, answered) as old, relay(pair.new.address, answered) as new:
        relayed = Pair(Server(old), Server(new))
        command = subprocess.Popen(relayed.command("--namespace", namespace, "--rate", "10"))
        assert command.wait(COMMAND_MAX) < 0, f"the command never came to the step {step}"


@pytest.mark.parametrize("step", STEPS)
async def test_each_second_has_one_workflow(pair: Pair, name: str, step: str) -> None:
    default = await Client.connect(pair.old.address)
    await default.workflow_service.register_namespace(
        RegisterNamespaceRequest(
            namespace=name, workflow_execution_retention_period=Duration(seconds=86_400)
        )
    )
    old = await connect(pair.old.address, name)
    schedule = Schedule(
        action=ScheduleActionStartWorkflow(Waits.run, id="tick", task_queue="nobody"),
        spec=ScheduleSpec(intervals=[ScheduleIntervalSpec(every=timedelta(seconds=1))]),
        policy=SchedulePolicy(overlap=ScheduleOverlapPolicy.ALLOW_ALL),
        state=ScheduleState(note="every second"),
    )
    there = await old.create_schedule("ticks", schedule)

    async def times(client: Client) -> list[datetime]:
        ids = [run.id async for run in client.list_workflows("WorkflowType = 'Waits'")]
        return sorted(datetime.strptime(id, "tick-%Y-%m-%dT%H:%M:%S%z") for id in ids)

    first, *_ = await eventually(lambda: times(old), "a first workflow")
    await asyncio.to_thread(kill_after, step, pair, name)
    missed = datetime.now(timezone.utc) + timedelta(seconds=2)
    await eventually(lambda: datetime.now(timezone.utc) > missed, "two times that pass")
    pair.run("--namespace", name)
    new = await connect(pair.new.address, name)

    async def is_whole() -> bool:
        found = await times(new)
        seconds = [first + timedelta(seconds=count) for count in range(len(found))]
        return found[-1] > missed and found == seconds

    await eventually(is_whole, "a workflow for each second", every=0.2)
    here = new.get_schedule_handle("ticks")
    state = (await here.describe()).schedule.state
    assert (state.note, state.paused) == ("every second", False)
    assert (await there.describe()).schedule.state.paused
    await here.delete()
