"""A flood of one namespace waits for its turns, and the calls of another pass it."""

from __future__ import annotations

import asyncio
import uuid
from collections.abc import Iterator
from datetime import timedelta

import pytest
from temporalio import workflow
from temporalio.client import Client

from helpers import working
from support.harness import Process, process

pytestmark = pytest.mark.everspan


@workflow.defn
class Gate:
    """Its updates wait for a signal."""

    def __init__(self) -> None:
        self.is_open = False
        self.waiting = 0

    @workflow.run
    async def run(self) -> None:
        await workflow.wait_condition(lambda: self.is_open and workflow.all_handlers_finished())

    @workflow.update
    async def enter(self) -> None:
        self.waiting += 1
        await workflow.wait_condition(lambda: self.is_open)

    @workflow.query
    def count(self) -> int:
        return self.waiting

    @workflow.signal
    def open(self) -> None:
        self.is_open = True


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    """A server on which a namespace is sure of only one call in progress."""
    directory = tmp_path_factory.mktemp("neighbours")
    own = process(directory, directory / "data", ["--namespace=noisy", "--namespace=quiet"])
    own.environment = {"EVERSPAN_LIMITS_CALLS_WITHOUT_TURN": "1"}
    with own:
        yield own


def waited(node: Process) -> int:
    """How many calls had to wait for their turn."""
    lines = node.metrics().splitlines()
    [line] = [line for line in lines if line.startswith("everspan_turn_wait_seconds_count")]
    return int(line.split()[1])


async def start(client: Client, queue: str = "nobody") -> None:
    await client.start_workflow("Any", id=str(uuid.uuid4()), task_queue=queue)


async def clients(node: Process) -> list[Client]:
    return [await Client.connect(node.address, namespace=name) for name in ("noisy", "quiet")]


async def test_a_flood_waits_only_beside_a_neighbour(node: Process) -> None:
    noisy, quiet = await clients(node)
    await asyncio.gather(*(start(noisy) for _ in range(600)))
    runs = [noisy.get_workflow_handle(run.id) async for run in noisy.list_workflows()]
    # Starts are new work, which may always have to wait. Terminations are not.
    before = waited(node)
    await asyncio.gather(*(run.terminate() for run in runs[:300]))
    for _ in range(5):
        await start(quiet)
    assert waited(node) == before
    await asyncio.gather(*(run.terminate() for run in runs[300:]))
    assert waited(node) > before
    assert (await noisy.count_workflows("ExecutionStatus = 'Terminated'")).count == 600


async def test_waiting_calls_do_not_hold_up_the_calls_that_end_them(node: Process) -> None:
    noisy, quiet = await clients(node)
    async with working(noisy, "gate", [Gate]):
        await start(quiet)
        gate = await noisy.start_workflow(Gate.run, id="gate", task_queue="gate")
        waits = [gate.execute_update(Gate.enter) for _ in range(8)]
        ends = asyncio.gather(*waits, *(gate.result() for _ in range(50)))
        while await gate.query(Gate.count, rpc_timeout=timedelta(seconds=20)) < 8:
            await start(quiet)
        await gate.signal(Gate.open)
        await asyncio.wait_for(ends, 30)


async def test_scans_in_short_steps_miss_nothing(node: Process) -> None:
    noisy, quiet = await clients(node)
    await asyncio.gather(*(start(noisy, "rare" if n % 40 == 0 else "other") for n in range(600)))
    await start(quiet)
    # No index serves it.
    query = "TaskQueue BETWEEN 'rare' AND 'rare'"

    async def listed(size: int) -> list[str]:
        return [found.id async for found in noisy.list_workflows(query, page_size=size)]

    *lists, counted, own = await asyncio.gather(
        *map(listed, (1, 4, 100)), noisy.count_workflows(query), quiet.count_workflows(query)
    )
    assert lists[0] == lists[1] == lists[2]
    assert (len(set(lists[0])), counted.count, own.count) == (15, 15, 0)
