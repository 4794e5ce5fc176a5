"""Fixtures that migrate a schedule from Temporal or from another Everspan server."""

from __future__ import annotations

import asyncio
import subprocess
import uuid
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext, suppress
from dataclasses import dataclass
from datetime import datetime, timedelta, timezone
from typing import Any

import pytest
from temporalio import workflow
from temporalio.client import (
    Client,
    Schedule,
    ScheduleActionStartWorkflow,
    ScheduleBackfill,
    ScheduleHandle,
    ScheduleIntervalSpec,
    SchedulePolicy,
    ScheduleSpec,
    ScheduleState,
)
from temporalio.client import ScheduleOverlapPolicy as Overlap
from temporalio.service import RPCError
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

from pair import COMMAND_MAX, Pair
from relay import Answered, relay
from support.harness import Server
from support.moving.clients import connect
from support.overlap import takes_part
from support.polling import eventually
from support.rpcs import register_namespace
from support.timing import long_case
from temporal_server import TemporalServer

SECOND, DAY = timedelta(seconds=1), timedelta(days=1)


@workflow.defn
class Tick:
    """Counts its predecessors."""

    @workflow.run
    async def run(self) -> int:
        return (workflow.get_last_completion_result(int) or 0) + 1


@pytest.fixture(scope="module")
def temporal(pair: Pair, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    """The real Temporal server as the old one."""
    server = TemporalServer(tmp_path_factory.mktemp("temporal"))
    server.start()
    try:
        yield Pair(Server(server.address), pair.new)
    finally:
        server.stop()


@dataclass
class Move:
    """A namespace with the schedule `ticks`, and the command for it."""

    pair: Pair
    namespace: str
    old: Client
    new: Client

    @property
    def there(self) -> ScheduleHandle:
        return self.old.get_schedule_handle("ticks")

    @property
    def here(self) -> ScheduleHandle:
        return self.new.get_schedule_handle("ticks")

    async def create(
        self,
        every: timedelta,
        overlap: Overlap,
        jitter: timedelta | None = None,
        **state: Any,
    ) -> None:
        schedule = Schedule(
            action=ScheduleActionStartWorkflow(Tick.run, id="tick", task_queue="ticks"),
            spec=ScheduleSpec(intervals=[ScheduleIntervalSpec(every=every)], jitter=jitter),
            policy=SchedulePolicy(overlap=overlap),
            state=ScheduleState(note="mine", **state),
        )
        await self.old.create_schedule("ticks", schedule)

        async def is_listed() -> bool:
            return bool([one async for one in await self.old.list_schedules()])

        await eventually(is_listed, "the schedule in the list")
        if every == SECOND and not schedule.state.paused:
            await eventually(lambda: times(self.old), "a first workflow")

    async def backfill(self, days: int, overlap: Overlap) -> list[datetime]:
        """Asks a daily schedule for some days long ago, and waits for the first. Returns them."""
        first = datetime(2020, 1, 1, tzinfo=timezone.utc)
        last = first + (days - 1) * DAY
        await self.there.backfill(ScheduleBackfill(first - SECOND, last, overlap))
        await eventually(lambda: times(self.old), "a first workflow")
        return [first + count * DAY for count in range(days)]

    async def run(self, *flags: str, fails: bool = False) -> dict[str, Any]:
        flags = ("--namespace", self.namespace, *flags)
        return await asyncio.to_thread(self.pair.run, *flags, fails=fails)

    async def relayed(self, answered: Callable[[Callable[[], None]], Answered], *flags: str) -> int:
        """Runs the command through relays. `answered` gets a function that kills it."""

        def run() -> int:
            hook = answered(lambda: command.kill())
            with (
                relay(self.pair.old.address, hook) as old,
                relay(self.pair.new.address, hook) as new,
            ):
                line = Pair(Server(old), Server(new)).command("--namespace", self.namespace, *flags)
                command = subprocess.Popen(line)
                return command.wait(COMMAND_MAX)

        return await asyncio.to_thread(run)

    async def kill_after(self, rpc: str, count: int, *flags: str) -> None:
        """Kills the command before it gets the answer to its `count`th call of `rpc`."""

        def answered(kill: Callable[[], None]) -> Answered:
            calls = iter(range(1, 1_000))
            return lambda name, _: kill() if name == rpc and next(calls) == count else None

        assert await self.relayed(answered, *flags) < 0, (
            f"the command made no call {count} of {rpc}"
        )

    async def completed(self) -> list[datetime]:
        """The times of the workflows that completed, on either server."""
        query = "WorkflowType = 'Tick' AND ExecutionStatus = 'Completed'"
        # The copy of a closed run has its run ID.
        ids = {
            r.run_id: r.id for one in (self.old, self.new) async for r in one.list_workflows(query)
        }
        return sorted(datetime.strptime(name, "tick-%Y-%m-%dT%H:%M:%S%z") for name in ids.values())

    async def work_off(self, client: Client, wanted: list[datetime]) -> None:
        """Checks that the schedule runs these times once each, and no others."""
        handle = client.get_schedule_handle("ticks")

        async def is_done() -> bool:
            running = (await handle.describe()).info.running_actions
            return not running and len(await self.completed()) >= len(wanted)

        async with working(client):
            await eventually(is_done, f"{len(wanted)} workflows", timeout=90, every=0.3)
        assert await self.completed() == wanted
        for one in (self.old, self.new):
            await eventually(lambda one=one: has_none_running(one), "no other workflow")

    async def is_gapless(self, client: Client) -> None:
        """Checks that each second until now gets one workflow."""
        end = datetime.now(timezone.utc) + 2 * SECOND
        found: list[datetime] = []

        def what() -> str:
            return f"each second until {end:%M:%S} once: {[f'{time:%M:%S}' for time in found]}"

        async def is_whole() -> bool:
            found[:] = await self.completed()
            until_end = [time for time in found if time <= end]
            seconds = [found[0] + count * SECOND for count in range(len(until_end))]
            return bool(found) and until_end == seconds and until_end[-1] > end - SECOND

        async with working(client):
            # A busy Temporal server needs two seconds for each buffered action.
            await eventually(is_whole, what, timeout=180, every=0.3)


@asynccontextmanager
async def moving(pair: Pair, namespace: str) -> AsyncIterator[Move]:
    clients = []
    for server in (pair.old, pair.new):
        default = await Client.connect(server.address)
        await register_namespace(default, namespace)
        clients.append(await connect(server.address, namespace))
    try:
        yield Move(pair, namespace, *clients)
    finally:
        for client in clients:
            with suppress(RPCError):
                await client.get_schedule_handle("ticks").delete()


def own_move(move: str, pair: Pair, temporal: Pair) -> AbstractAsyncContextManager[Move]:
    return moving(temporal if move == "temporal" else pair, f"moving-{uuid.uuid4()}")


@pytest.fixture(params=["temporal", long_case("everspan")])
async def move(request: pytest.FixtureRequest, pair: Pair, temporal: Pair) -> AsyncIterator[Any]:
    """A move from each kind of server. Tests that overlap make their own."""
    own = nullcontext() if takes_part(request.node) else own_move(request.param, pair, temporal)
    async with own as made:
        yield made


quickly_from_both = pytest.mark.parametrize(
    "move", [long_case("temporal"), "everspan"], indirect=True
)
always_from_both = pytest.mark.parametrize("move", ["temporal", "everspan"], indirect=True)


def working(client: Client) -> Worker:
    runner = UnsandboxedWorkflowRunner()
    return Worker(client, task_queue="ticks", workflows=[Tick], workflow_runner=runner)


async def times(client: Client, status: str = "Running") -> list[datetime]:
    runs = client.list_workflows(f"WorkflowType = 'Tick' AND ExecutionStatus = '{status}'")
    return sorted([datetime.strptime(run.id, "tick-%Y-%m-%dT%H:%M:%S%z") async for run in runs])


async def has_none_running(client: Client) -> bool:
    return not await times(client)
