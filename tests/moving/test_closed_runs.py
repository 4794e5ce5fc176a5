"""A closed run that has moved still answers for the request that started it."""

from __future__ import annotations

from pair import Pair
from support.moving.schedules import moving
from support.rpcs import start_request


async def test_a_repeated_start_finds_its_run(pair: Pair, name: str) -> None:
    start = start_request("w", "Order", "q", namespace=name, request_id="once")
    async with moving(pair, name) as move:
        first = await move.old.workflow_service.start_workflow_execution(start)
        await move.old.get_workflow_handle("w").terminate()
        # The look, the events, and the description.
        await move.kill_after("ImportRun", 3)
        await move.run()
        again = await move.new.workflow_service.start_workflow_execution(start)
        assert again.run_id == first.run_id
