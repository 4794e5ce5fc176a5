"""Clients that still have the old address start workflows there while the command runs."""

from __future__ import annotations

import asyncio
import itertools

import pytest
from test_moving import clients

from harness import Server
from pair import Pair
from relay import relay

# A Temporal server lists a new workflow only after a while.
pytestmark = pytest.mark.everspan


@pytest.mark.parametrize(("starts_max", "is_whole"), [(3, True), (1_000, False)])
async def test_the_command_tells_if_new_workflows_keep_coming(
    pair: Pair, name: str, starts_max: int, is_whole: bool
) -> None:
    old, new = await clients(pair)
    loop = asyncio.get_running_loop()
    query = f"WorkflowType = '{name}'"
    numbers = itertools.count()
    started = [await old.start_workflow(name, id=name, task_queue="nobody")]

    def answered(rpc: str, _: bytes) -> None:
        if rpc == "TerminateWorkflowExecution" and len(started) < starts_max:
            start = old.start_workflow(name, id=f"{name}-{next(numbers)}", task_queue="nobody")
            started.append(asyncio.run_coroutine_threadsafe(start, loop).result())

    with relay(pair.old.address, answered) as address:
        relayed = Pair(Server(address), pair.new)
        report = await asyncio.to_thread(relayed.run, "--query", query, fails=not is_whole)
    assert report["has_new_starts"] != is_whole
    assert (report["runs"] == len(started)) == is_whole

    assert not pair.run("--query", query)["has_new_starts"]
    assert (await new.count_workflows(query)).count == len(started)
