"""More states in which a workflow moves, and workers that do not stop for it."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import timedelta

import pytest
from temporalio.api.workflowservice.v1 import (
    DescribeWorkflowExecutionResponse,
    PauseWorkflowExecutionRequest,
    UnpauseWorkflowExecutionRequest,
)
from temporalio.client import Client, WorkflowExecutionStatus, WorkflowHandle
from temporalio.common import RetryPolicy
from temporalio.service import RPCError, RPCStatusCode

from deployments import Pinned, Shop
from helpers import await_event, events, kinds
from movable import QUEUE, Breeds, Broken, Busy, Waits
from pair import Pair
from relay import Answered, relay
from support.harness import Server
from support.moving.clients import clients, only, same, settled, workers
from support.moving.duplicate_runs import delete
from support.polling import PATIENCE, eventually
from support.rpcs import reset_request


async def test_workers_may_go_on(pair: Pair, name: str) -> None:
    """Workers and clients of both servers work all the time, and nothing is lost or done twice."""
    old, new = await clients(pair)
    count, many, moved = 60, 6, asyncio.Event()
    async with workers(old), workers(new):
        for number in range(many):
            await old.start_workflow(Busy.run, count, id=f"{name}-{number}", task_queue=QUEUE)

        async def talk(number: int) -> None:
            at, sent = old, 0
            while sent < count:
                if sent == count - 1:
                    await moved.wait()
                try:
                    await at.get_workflow_handle(f"{name}-{number}").signal(Busy.hear)
                except RPCError as error:
                    assert at is old and error.status == RPCStatusCode.NOT_FOUND, error
                    at = new
                    continue
                sent += 1

        talking = asyncio.gather(*(talk(number) for number in range(many)))
        await await_event(old.get_workflow_handle(f"{name}-0"), "ACTIVITY_TASK_COMPLETED", 5)
        report = await asyncio.to_thread(pair.run, *only(name))
        assert report["runs"] + report["refused"] == many, report
        moved.set()
        await talking
        for number in range(many):
            assert await new.get_workflow_handle(f"{name}-{number}").result() == [count, count]


async def is_there(client: Client, workflow_id: str) -> bool:
    try:
        return bool(await client.get_workflow_handle(workflow_id).describe())
    except RPCError:
        return False


@asynccontextmanager
async def held_at_copy(
    pair: Pair, name: str, copied: str
) -> AsyncIterator[asyncio.subprocess.Process]:
    """Runs the command. Once a workflow has its copy, the command waits for the block."""
    new, loop = await Client.connect(pair.new.address), asyncio.get_running_loop()
    is_held, goes_on = threading.Event(), threading.Event()

    def answered(*_: object) -> None:
        if not goes_on.is_set() and asyncio.run_coroutine_threadsafe(
            is_there(new, copied), loop
        ).result(PATIENCE):
            is_held.set()
            goes_on.wait()

    with relay(pair.old.address, answered) as address:
        moving = await asyncio.create_subprocess_exec(
            *Pair(Server(address), pair.new).command(*only(name))
        )
        try:
            await eventually(is_held.is_set, "a copy")
            yield moving
        finally:
            goes_on.set()
            await moving.wait()


def as_in_release_1_24(rpc: str, answer: bytes) -> bytes | None:
    """That release of the Temporal server does not name the run that a reset began."""
    if rpc != "DescribeWorkflowExecution":
        return None
    described = DescribeWorkflowExecutionResponse.FromString(answer)
    described.ClearField("workflow_extended_info")
    return described.SerializeToString()


@pytest.mark.parametrize("answered", [lambda *_: None, as_in_release_1_24], ids=["now", "1.24"])
async def test_a_child_that_gets_another_run_between_two_commands(
    pair: Pair, name: str, answered: Answered
) -> None:
    """The copy of its earlier run must not hold its workflow ID."""
    old, new = await clients(pair)
    child = f"child-{name}"
    async with workers(old):
        handle = await old.start_workflow(Breeds.run, 1, id=name, task_queue=QUEUE)
        await handle.signal(Breeds.breed, child)
        await await_event(handle, "CHILD_WORKFLOW_EXECUTION_STARTED")
        await await_event(old.get_workflow_handle(child), "WORKFLOW_TASK_COMPLETED")
    async with held_at_copy(pair, name, child) as moving:
        moving.kill()
    reset = reset_request(child, 4, request_id=name)
    run_id = (await old.workflow_service.reset_workflow_execution(reset)).run_id
    with relay(pair.old.address, answered) as address:
        assert Pair(Server(address), pair.new).run(*only(name))["runs"] == 2
    async with workers(new):
        await new.get_workflow_handle(child, run_id=run_id).signal(Waits.hear, "end")
        assert await new.get_workflow_handle(name).result() == 1


async def test_a_child_that_starts_during_the_move_comes_over(pair: Pair, name: str) -> None:
    """The end of its parent terminates it on the old server, so no list of open runs has it."""
    old, new = await clients(pair)
    async with workers(old):
        handle = await old.start_workflow(Breeds.run, 1, id=name, task_queue=QUEUE)
        await await_event(handle, "WORKFLOW_TASK_COMPLETED")
        async with held_at_copy(pair, name, name) as moving:
            await handle.signal(Breeds.breed, f"late-{name}")
            await await_event(handle, "CHILD_WORKFLOW_EXECUTION_STARTED")
        assert await moving.wait() == 0
    async with workers(new):
        await new.get_workflow_handle(f"late-{name}").signal(Waits.hear, "end")
        assert await new.get_workflow_handle(name).result() == 1


async def test_a_family_is_read_once(pair: Pair, name: str) -> None:
    """Each of its members is in the list. The calls to the old server grow with their number."""
    old, _ = await clients(pair)
    children = 60
    async with workers(old):
        handle = await old.start_workflow(Breeds.run, children, id=name, task_queue=QUEUE)
        for number in range(children):
            await handle.signal(Breeds.breed, f"{name}-{number}")
        await await_event(handle, "CHILD_WORKFLOW_EXECUTION_STARTED", children)
    before = descriptions(pair)
    assert pair.run(*only(name))["runs"] == children + 1
    assert descriptions(pair) - before < 15 * children


def descriptions(pair: Pair) -> float:
    """How often the old server has described a workflow. Only an Everspan tells."""
    if not pair.old.http:
        pytest.skip("the metrics of the old server are not known")
    metrics = pair.old.metrics().splitlines()
    begin = 'everspan_rpc_requests_total{method="DescribeWorkflowExecution"'
    return sum(float(line.split()[-1]) for line in metrics if line.startswith(begin))


async def test_a_failing_workflow_task_is_tried_again(pair: Pair, name: str) -> None:
    old, new = await clients(pair)
    Broken.is_mended = False
    async with workers(old):
        handle = await old.start_workflow(Broken.run, id=name, task_queue=QUEUE)

        async def has_failed() -> bool:
            task = (await handle.describe()).raw_description.pending_workflow_task
            return task.attempt > 2

        await eventually(has_failed, "a second failure")
        before = await settled(handle)
        assert pair.run(*only(name))["runs"] == 1
    Broken.is_mended = True
    moved = new.get_workflow_handle(name)
    await same(moved, before)
    async with workers(new):
        assert await moved.result() == "mended"


async def test_a_delayed_start_keeps_its_time(pair: Pair, name: str) -> None:
    old, new = await clients(pair)
    handle = await old.start_workflow(
        Waits.run, id=name, task_queue=QUEUE, start_delay=timedelta(seconds=5)
    )
    due = (await handle.describe()).execution_time
    assert due
    assert pair.run(*only(name))["runs"] == 1
    moved = new.get_workflow_handle(name)
    assert (await moved.describe()).execution_time == due
    assert await kinds(moved) == ["WORKFLOW_EXECUTION_STARTED"]
    await await_event(moved, "WORKFLOW_TASK_SCHEDULED")
    scheduled = (await events(moved))[1].event_time.ToDatetime(due.tzinfo)
    assert scheduled >= due


async def test_cron_and_retries_go_on(pair: Pair, name: str) -> None:
    old, new = await clients(pair)
    policy = RetryPolicy(initial_interval=timedelta(milliseconds=10), maximum_attempts=3)
    await old.start_workflow(
        "Missing", id=f"{name}-cron", task_queue=QUEUE, cron_schedule="0 0 1 1 *"
    )
    await old.start_workflow(Waits.run, id=f"{name}-retry", task_queue=QUEUE, retry_policy=policy)
    assert pair.run(*only(name))["runs"] == 2
    cron = new.get_workflow_handle(f"{name}-cron")
    started = (await events(cron))[0].workflow_execution_started_event_attributes
    assert started.cron_schedule == "0 0 1 1 *"
    assert await kinds(cron) == ["WORKFLOW_EXECUTION_STARTED"]
    retried = new.get_workflow_handle(f"{name}-retry")
    await retried.terminate()
    assert (await retried.describe()).status == WorkflowExecutionStatus.TERMINATED


async def test_a_paused_workflow_stays_paused(pair: Pair, name: str) -> None:
    old, new = await clients(pair)
    async with workers(old):
        handle = await old.start_workflow(Waits.run, id=name, task_queue=QUEUE)
        await await_event(handle, "WORKFLOW_TASK_COMPLETED")
    pause = PauseWorkflowExecutionRequest(
        namespace="default", workflow_id=name, identity="me", reason="later", request_id="pause"
    )
    try:
        await old.workflow_service.pause_workflow_execution(pause)
    except RPCError as error:
        # The Temporal server has pauses switched off.
        assert error.status in (RPCStatusCode.UNIMPLEMENTED, RPCStatusCode.FAILED_PRECONDITION), (
            error
        )
        return
    await handle.signal(Waits.hear, "end")
    assert pair.run(*only(name))["runs"] == 1
    moved = new.get_workflow_handle(name)
    info = (await moved.describe()).raw_description.workflow_extended_info.pause_info
    assert (info.identity, info.reason) == ("me", "later")
    async with workers(new):
        resume = UnpauseWorkflowExecutionRequest(
            namespace="default", workflow_id=name, identity="me", request_id="resume"
        )
        await new.workflow_service.unpause_workflow_execution(resume)
        assert await moved.result() == ["end"]


async def test_a_long_history_comes_over(pair: Pair, name: str) -> None:
    """More events than are read from the end, and more bytes than fit into one part."""
    old, new = await clients(pair)
    handle = await old.start_workflow(Waits.run, id=name, task_queue=QUEUE)
    text = "x" * 2_000
    for start in range(0, 2_500, 100):
        await asyncio.gather(
            *(handle.signal(Waits.hear, f"{number} {text}") for number in range(start, start + 100))
        )
    before = await settled(handle)
    assert len(before) > 2_500
    assert pair.run(*only(name))["events"] == len(before)
    moved = new.get_workflow_handle(name)
    await same(moved, before)
    async with workers(new):
        await moved.signal(Waits.hear, "end")
        assert len(await moved.result()) == 2_501


async def test_a_pinned_workflow_keeps_its_version(pair: Pair, name: str) -> None:
    pair.needs("DescribeWorkerDeploymentVersion")
    old, new = await clients(pair)
    there, here = Shop(old, name), Shop(new, name)
    async with there.workers("1"):
        await there.current("1")
        handle = await there.start(Pinned)
        await handle.signal("step", "tell")
        await await_event(handle, "ACTIVITY_TASK_COMPLETED")
        await eventually(lambda: has_seen_all(handle), "the version's answer")
    assert pair.run("--query", f"WorkflowId = '{handle.id}'")["runs"] == 1
    async with here.workers("1"), here.workers("2"):
        await here.current("2")
        moved = new.get_workflow_handle(handle.id)
        await moved.signal("step", "tell")
        await moved.signal("step", "end")
        assert await moved.result() == ["1", "1"]


async def has_seen_all(handle: WorkflowHandle) -> bool:
    """True if the last event is a completed workflow task."""
    return (await kinds(handle))[-1] == "WORKFLOW_TASK_COMPLETED"


async def test_a_family_moves_back_once_its_earlier_runs_are_deleted(pair: Pair, name: str) -> None:
    """Its new child must not leave alone: the parent would learn of that end."""
    old, new = await clients(pair)
    first = await old.start_workflow(Breeds.run, 1, id=name, task_queue=QUEUE)
    pair.run(*only(name))
    async with workers(new):
        await new.get_workflow_handle(name).signal(Breeds.breed, f"{name}-child")
        await await_event(new.get_workflow_handle(name), "CHILD_WORKFLOW_EXECUTION_STARTED")

    back = Pair(pair.new, pair.old)
    report = back.run(*only(name), fails=True)
    assert report["runs"] == 0
    assert f"delete the run {first.result_run_id}" in report["refusals"][0]["reason"]
    await delete(old, name)
    assert back.run(*only(name))["runs"] == 2
    async with workers(old):
        await old.get_workflow_handle(f"{name}-child").signal(Waits.hear, "end")
        assert await old.get_workflow_handle(name).result() == 1
