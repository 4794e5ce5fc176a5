"""What depends on the old server: its tokens, its raw histories, its resets, newer fields."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Iterator
from contextlib import ExitStack
from datetime import timedelta

import pytest
from raw_worker import RawWorker
from temporalio import activity, workflow
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.workflowservice.v1 import (
    GetWorkflowExecutionHistoryResponse,
    PauseActivityRequest,
    RespondActivityTaskCompletedRequest,
    UpdateActivityOptionsRequest,
)
from temporalio.client import Client
from temporalio.exceptions import FailureError
from temporalio.service import RPCError, RPCStatusCode

from helpers import working
from movable import QUEUE, Parent, Waits
from pair import Pair
from relay import relay
from support.harness import Server, process
from support.moving.clients import clients, only, workers
from support.polling import eventually
from support.timing import long_case
from temporal_server import TemporalServer


@pytest.fixture(scope="module", params=["temporal", long_case("everspan")])
def pair(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Pair]:
    """The old server is of both kinds. Temporal sends its histories raw."""
    raw = "--dynamic-config-value", "frontend.sendRawWorkflowHistory=true"
    directory = tmp_path_factory.mktemp("old")
    old = TemporalServer(directory, *raw) if request.param == "temporal" else process(directory)
    new = process(tmp_path_factory.mktemp("new"))
    with ExitStack() as started:
        for server in old, new:
            server.start()
            started.callback(server.stop)
        yield Pair(Server(old.address), new)


@workflow.defn
class Approval:
    """Asks two people, one after the other."""

    @workflow.run
    async def run(self) -> list[str]:
        month = timedelta(days=30)
        return [await workflow.execute_activity("ask", start_to_close_timeout=month) for _ in "12"]


async def test_a_token_of_the_old_server_completes_its_activity(pair: Pair, name: str) -> None:
    old, new = await clients(pair)
    tokens: asyncio.Queue[bytes] = asyncio.Queue()

    @activity.defn
    async def ask() -> None:
        tokens.put_nowait(activity.info().task_token)
        activity.raise_complete_async()

    async with working(old, name, [Approval], [ask]):
        await old.start_workflow(Approval.run, id=name, task_queue=name)
        token = await tokens.get()
    assert pair.run(*only(name), "--async-activity", "ask")["started_activities"] == 1

    with pytest.raises(RPCError) as refused:
        request = RespondActivityTaskCompletedRequest(task_token=token)
        await new.workflow_service.respond_activity_task_completed(request)
    assert "amespace" in refused.value.message
    first = new.get_async_activity_handle(task_token=token)
    await first.heartbeat("still thinking")
    await first.complete("yes")
    async with working(new, name, [Approval], [ask]):
        second = new.get_async_activity_handle(task_token=await tokens.get())
        with pytest.raises(RPCError) as refused:
            await first.complete("again")
        assert refused.value.status in (RPCStatusCode.NOT_FOUND, RPCStatusCode.INVALID_ARGUMENT)
        await second.complete("no")
        assert await new.get_workflow_handle(name).result() == ["yes", "no"]


async def test_a_reset_does_not_confuse_the_old_servers_tokens(pair: Pair, name: str) -> None:
    old, new = (RawWorker(client, name) for client in await clients(pair))
    await old.start()
    await old.decide(old.activity("a", retry_policy={"initial_interval": {"nanos": 1_000_000}}))
    stale = await old.take_activity()
    failure = {"application_failure_info": {}}
    await old.call("RespondActivityTaskFailed", task_token=stale, failure=failure)
    running = await old.take_activity()
    assert pair.run(*only(name), "--async-activity", "step")["started_activities"] == 1

    await new.call("ResetActivity", execution={"workflow_id": name}, id="a")
    with pytest.raises(RPCError):
        await new.call("RespondActivityTaskCompleted", task_token=stale)
    await new.call("RespondActivityTaskCompleted", task_token=running)
    await new.handle.terminate()


async def test_a_new_run_of_the_parent_does_not_cost_its_children(pair: Pair, name: str) -> None:
    old, new = await clients(pair)
    leaf = f"{name}-1-0"
    async with workers(old):
        await old.start_workflow(Parent.run, 1, id=name, task_queue=QUEUE)
        await eventually(lambda: has_child(old, f"{name}-1"), "the grandchild has started")
    loop = asyncio.get_running_loop()
    ends = itertools.count()

    def answered(rpc: str, _: bytes) -> None:
        if rpc == "TerminateWorkflowExecution" and next(ends) == 0:
            start = old.start_workflow(Parent.run, 1, id=name, task_queue=QUEUE)
            asyncio.run_coroutine_threadsafe(start, loop).result()

    with relay(pair.old.address, answered) as address:
        report = await asyncio.to_thread(Pair(Server(address), pair.new).run, *only(name))
    assert (report["runs"], report["merged"]) == (3, 1)
    async with workers(new):
        await new.get_workflow_handle(leaf).signal("hear", "end")
        assert await new.get_workflow_handle(name).result() == "end!"


async def has_child(client: Client, name: str) -> bool:
    """True once a workflow knows that its child has started."""
    try:
        children = (
            await client.get_workflow_handle(name).describe()
        ).raw_description.pending_children
    except RPCError:
        return False
    return any(child.run_id for child in children)


async def test_a_delayed_workflow_that_cannot_go_back_goes_on(pair: Pair, name: str) -> None:
    old, new = await clients(pair)
    delay = timedelta(days=1)
    await old.start_workflow(Waits.run, id=name, task_queue=QUEUE, start_delay=delay)
    pair.run(*only(name))

    report = pair.run("--undo", *only(name), fails=True)
    assert "stays on the new server" in report["refusals"][0]["reason"]
    assert (report["verified"], report["faults"]) == (1, [])
    await new.get_workflow_handle(name).signal("hear", "end")


async def test_a_run_that_went_back_is_no_fault_as_a_closed_copy(pair: Pair, name: str) -> None:
    old, _ = await clients(pair)
    day = timedelta(days=1)
    await old.start_workflow(Waits.run, id=name, task_queue=QUEUE, execution_timeout=day)
    pair.run(*only(name))
    report = pair.run("--undo", *only(name))
    assert (report["returned"], report["verified"], report["remaining"]) == (1, 1, 1)
    assert "timeout" in report["warnings"][0]["reason"]

    assert pair.run(*only(name))["closed"] == 1
    assert pair.run("--verify", *only(name))["verified"] == 2


@pytest.mark.parametrize("change", ["none", "pause", "options"])
async def test_a_workflow_goes_back_only_with_its_activity_as_it_was(
    pair: Pair, name: str, change: str
) -> None:
    old, new = await clients(pair)
    async with working(old, name, [Approval], []):
        handle = await old.start_workflow(Approval.run, id=name, task_queue=name)

        async def is_scheduled() -> bool:
            return bool((await handle.describe()).raw_description.pending_activities)

        await eventually(is_scheduled, "the activity is scheduled")
    pair.run(*only(name))
    named = {"namespace": "default", "execution": WorkflowExecution(workflow_id=name), "id": "1"}
    if change == "pause":
        await new.workflow_service.pause_activity(PauseActivityRequest(**named))
    if change == "options":
        request = UpdateActivityOptionsRequest(**named)
        request.activity_options.task_queue.name = "elsewhere"
        request.update_mask.paths.append("task_queue.name")
        await new.workflow_service.update_activity_options(request)

    report = pair.run("--undo", *only(name), fails=change != "none")
    assert ['activity "1"' in one["reason"] for one in report["refusals"]] == (
        [] if change == "none" else [True]
    )


@workflow.defn
class Sender:
    """Signals another workflow when it is told to, and says if that one was found."""

    @workflow.run
    async def run(self, continuations: int) -> None:
        if continuations:
            workflow.continue_as_new(continuations - 1)
        await workflow.wait_condition(lambda: False)

    @workflow.update
    async def send(self, receiver: str) -> bool:
        try:
            await workflow.get_external_workflow_handle(receiver).signal("hear", "word")
        except FailureError:
            return False
        return True


@pytest.mark.parametrize(
    ("first", "runs"), [long_case("sender", 1), ("sender", 3), ("receiver", 1)]
)
async def test_a_signal_across_the_servers_is_a_fault(
    pair: Pair, name: str, first: str, runs: int
) -> None:
    old, new = await clients(pair)
    await old.start_workflow(Sender.run, runs - 1, id=f"{name}-sender", task_queue=name)
    await old.start_workflow(Waits.run, id=f"{name}-receiver", task_queue=QUEUE)
    pair.run(*only(f"{name}-{first}"))
    client = new if first == "sender" else old
    async with working(client, name, [Sender], []):
        sender = client.get_workflow_handle(f"{name}-sender")

        async def has_continued() -> bool:
            return (await client.count_workflows(f"WorkflowId = '{sender.id}'")).count == runs

        await eventually(has_continued, "the last run")
        for receiver in "receiver", "nobody":
            assert not await sender.execute_update(Sender.send, f"{name}-{receiver}")

    faults = pair.run(*only(name), fails=True)["faults"]
    assert [f"{name}-receiver" in fault["reason"] for fault in faults] == [True]


async def test_a_field_of_a_newer_server_is_an_obstacle(pair: Pair, name: str) -> None:
    old, _ = await clients(pair)
    handle = await old.start_workflow(Waits.run, id=name, task_queue=QUEUE)
    # Field 9000 with the value 1.
    field = bytes([0xC0, 0xB2, 0x04, 0x01])

    def answered(rpc: str, answer: bytes) -> bytes | None:
        if rpc != "GetWorkflowExecutionHistory":
            return None
        page = GetWorkflowExecutionHistoryResponse.FromString(answer)
        for event in page.history.events:
            event.MergeFromString(field)
        for blob in page.raw_history:
            blob.data += field
        return page.SerializeToString()

    with relay(pair.old.address, answered) as address:
        newer = Pair(Server(address), pair.new)
        for report in newer.run(*only(name), fails=True), newer.plan(*only(name)):
            assert "field 9000 of History" in report["refusals"][0]["reason"]
        assert (await handle.describe()).close_time is None
        report = newer.run("--drop-unknown-fields", *only(name))
    assert report["runs"] == 1
    assert "field 9000" in report["warnings"][0]["reason"]
