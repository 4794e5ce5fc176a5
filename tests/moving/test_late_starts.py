"""Clients that still have the old address start workflows there while the command runs."""

from __future__ import annotations

import asyncio
import itertools

import pytest
from temporalio.api.workflowservice.v1 import ListWorkflowExecutionsResponse

from movable import QUEUE, Waits
from pair import Pair
from relay import relay
from support.harness import Server
from support.moving.clients import clients, only
from support.polling import eventually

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


async def test_a_move_waits_for_lists_that_lag(pair: Pair, name: str) -> None:
    old, _ = await clients(pair)
    for end in "early", "late":
        await old.start_workflow(Waits.run, id=f"{name}-{end}", task_queue=QUEUE)

    async def are_listed() -> bool:
        return (await old.count_workflows(only(name)[1])).count == 2

    await eventually(are_listed, "both workflows in the list")
    # More lists than a command reads that does not wait.
    stale = iter(range(14))

    def lag(rpc: str, answer: bytes) -> bytes | None:
        if rpc != "ListWorkflowExecutions" or next(stale, None) is None:
            return None
        page = ListWorkflowExecutionsResponse.FromString(answer)
        known = [
            run
            for run in page.executions
            if run.execution.workflow_id.endswith("early") and not run.HasField("close_time")
        ]
        return ListWorkflowExecutionsResponse(executions=known).SerializeToString()

    with relay(pair.old.address, lag) as address:
        report = await asyncio.to_thread(Pair(Server(address), pair.new).run, *only(name))
    assert (report["runs"], report["verified"]) == (2, 2)
