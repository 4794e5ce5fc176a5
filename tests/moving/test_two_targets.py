"""The old server records which cluster a workflow or a schedule went to, whatever its address."""

from __future__ import annotations

import pathlib
from collections.abc import Callable, Iterator

import pytest
from temporalio.client import ScheduleOverlapPolicy as Overlap

from pair import Pair
from relay import Answered, relay
from support.harness import Server, process
from support.moving.clients import connect
from support.moving.duplicate_runs import delete, moved
from support.moving.schedules import DAY, Move, moving

# Field 1 of `ImportedRun`, set to true.
IS_HERE = b"\x08\x01"


@pytest.fixture
def rehearsal(pair: Pair, tmp_path: pathlib.Path) -> Iterator[Pair]:
    """The old server, and a third one."""
    with process(tmp_path) as third:
        yield Pair(pair.old, third)


def at_first_copy(kill: Callable[[], None]) -> Answered:
    """Kills the command once the new server answers that a run is there."""
    return lambda rpc, answer: kill() if rpc == "ImportRun" and answer.startswith(IS_HERE) else None


async def test_a_workflow_is_missed_at_any_address(pair: Pair, name: str) -> None:
    _, new = await moved(pair, name)
    await delete(new, name)
    with relay(pair.new.address, lambda *_: None) as other:
        query = ("--query", f"WorkflowId = '{name}'")
        report = Pair(pair.old, Server(other)).run("--verify", *query, fails=True)
    assert "is not on the new" in report["faults"][0]["reason"]


@pytest.mark.parametrize("flags", [(), ("--undo",)])
async def test_copies_do_not_begin_beside_another_cluster(
    pair: Pair, rehearsal: Pair, name: str, flags: tuple[str, ...]
) -> None:
    async with moving(pair, name) as move:
        await move.old.start_workflow("Order", id="order", task_queue="orders")
        first = Move(rehearsal, name, move.old, move.new)
        await first.relayed(at_first_copy)
        third = await connect(rehearsal.new.address, name)
        await third.get_workflow_handle("order").describe()
        await move.create(DAY, Overlap.SKIP)
        # Three calls read the schedule, and the fourth stores its copy.
        await first.kill_after("ImportSchedule", 4)
        await third.get_schedule_handle("ticks").describe()
        await move.run()

        report = await first.run(*flags, fails=True)
        for refusal in report["refusals"][0], report["refused_schedules"][0]:
            assert "another cluster" in refusal["reason"]
        assert (report["runs"], report["returned"]) == (0, 0)
        await third.get_schedule_handle("ticks").delete()
        await delete(third, "order")
        assert (await first.run(*flags))["warning_count"] == 1
        assert (await move.run("--verify"))["verified"] == 1
