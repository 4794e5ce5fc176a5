"""Activities without heartbeats learn that they are no longer wanted, on whichever node."""

from __future__ import annotations

import asyncio
import uuid
from collections.abc import Iterator
from datetime import timedelta

import pytest
from raw_worker import RawWorker, command
from temporalio import activity
from temporalio.api.nexusservices.workerservice.v1 import ExecuteCommandsRequest
from temporalio.client import Client

from helpers import await_event, working
from nodes import Cluster
from nodes import cluster as make
from support.polling import eventually
from support.timing import long_case

pytestmark = pytest.mark.everspan


@pytest.fixture(scope="module")
def three(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with make(tmp_path_factory.mktemp("cluster")) as own:
        yield own


async def connect(three: Cluster, node: int = 0) -> RawWorker:
    worker = RawWorker(await Client.connect(three.nodes[node].address), uuid.uuid4().hex)

    async def has_commands() -> bool:
        return (await worker.call("DescribeNamespace")).namespace_info.capabilities.worker_commands

    await eventually(has_commands)
    return worker


async def canceled(worker: RawWorker, count: int = 1) -> list[bytes]:
    """The tokens in the next commands."""
    tokens: list[bytes] = []
    while len(tokens) < count:
        queue = {"name": worker.name, "kind": "TASK_QUEUE_KIND_WORKER_COMMANDS"}
        task = await worker.call("PollNexusTaskQueue", task_queue=queue)
        if not task.task_token and tokens:
            # A repetition can take longer than a poll.
            task = await worker.call("PollNexusTaskQueue", task_queue=queue)
        assert task.request.start_operation.operation == "ExecuteCommands"
        request = ExecuteCommandsRequest.FromString(task.request.start_operation.payload.data)
        tokens += [each.cancel_activity.task_token for each in request.commands]
        response = {"start_operation": {"sync_success": {}}}
        await worker.call(
            "RespondNexusTaskCompleted", task_token=task.task_token, response=response
        )
    return tokens


@pytest.mark.parametrize("node", range(3))
@pytest.mark.parametrize("end", ["terminate", "reset", "continue", "delete"])
async def test_the_close_of_a_run(three: Cluster, node: int, end: str) -> None:
    worker = await connect(three, node)
    control = {"worker_control_task_queue": worker.name}
    await worker.start()
    eager = worker.activity("eager", request_eager_execution=True)
    reply = await worker.decide(eager, *map(worker.activity, "abc"), **control)
    done, *running = [await worker.take_activity(**control) for _ in "abc"]
    await worker.call("RespondActivityTaskCompleted", task_token=done)
    if end == "terminate":
        await worker.handle.terminate()
    elif end == "reset":
        await worker.reset(4)
    elif end == "delete":
        await worker.call(
            "DeleteWorkflowExecution", workflow_execution={"workflow_id": worker.name}
        )
    else:
        await worker.decide(command("continue_as_new_workflow_execution"))
    assert set(await canceled(worker, 3)) == {reply.activity_tasks[0].task_token, *running}


async def test_the_timeout_of_an_attempt(three: Cluster) -> None:
    worker = await connect(three)
    await worker.start()
    await worker.decide(worker.activity("a", start_to_close_timeout={"nanos": 200_000_000}))
    token = await worker.take_activity(worker_control_task_queue=worker.name)
    assert await canceled(worker) == [token]


async def test_an_activity_without_a_workflow(three: Cluster) -> None:
    worker = await connect(three)
    handle = await worker.client.start_activity(
        "step", id=worker.name, task_queue=worker.name, start_to_close_timeout=timedelta(hours=1)
    )
    token = await worker.take_activity(worker_control_task_queue=worker.name)
    await handle.cancel()
    assert await canceled(worker) == [token]


async def test_the_sdk_cancels_an_activity_without_heartbeats(three: Cluster) -> None:
    worker, started = await connect(three), asyncio.Event()

    @activity.defn
    async def step() -> None:
        if activity.info().activity_id == "silent":
            started.set()
            await asyncio.Future()

    async with working(
        worker.client, worker.name, [], [step], max_concurrent_activity_task_polls=1
    ):
        await worker.start()
        # The SDK's first poll may leave before it knows that the server has commands.
        await worker.decide(worker.activity("first"))
        await worker.decide(worker.activity("silent"), force_create_new_workflow_task=True)
        await eventually(started.is_set)
        await worker.decide(command("request_cancel_activity_task", scheduled_event_id=11))
        await await_event(worker.handle, "ACTIVITY_TASK_CANCELED")


@pytest.mark.parametrize("wake_up", ["timer", long_case("own")])
async def test_a_cancel_request_is_repeated(three: Cluster, wake_up: str) -> None:
    worker = await connect(three)
    await worker.start()
    step = worker.activity("a", start_to_close_timeout={"seconds": 3600})
    await worker.decide(step, force_create_new_workflow_task=True)
    token = await worker.take_activity(worker_control_task_queue=worker.name)
    cancel = command("request_cancel_activity_task", scheduled_event_id=5)
    if wake_up == "timer":
        timer = command("start_timer", timer_id="t", start_to_fire_timeout={"seconds": 1})
        await worker.decide(cancel, timer)
    else:
        await worker.decide(cancel)
        three.stop()
        three.start()
        worker = RawWorker(await Client.connect(three.nodes[0].address), worker.name)
    assert await canceled(worker, 2) == [token, token]
