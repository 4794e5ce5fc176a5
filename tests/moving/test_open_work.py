"""What was under way before an import does not happen twice, or to the wrong workflow."""

from __future__ import annotations

import asyncio
import json
import pathlib
import re
from datetime import timedelta

import pytest
from raw_worker import RawWorker, command
from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.common import RetryPolicy
from temporalio.exceptions import ActivityError

from helpers import await_event, events, kinds, working
from pair import Pair
from support.harness import Server
from support.moving.history_files import bring, everspan, export, namespace
from support.rpcs import reset_request

pytestmark = pytest.mark.everspan


@workflow.defn
class Reaches:
    @workflow.run
    async def run(self) -> list[bool]:
        other = workflow.get_external_workflow_handle("other")
        child = workflow.start_child_workflow("Idle", id="child", task_queue="nobody")
        requests = other.signal("hear"), other.cancel(), child
        outcomes = await asyncio.gather(*requests, return_exceptions=True)
        return [isinstance(outcome, Exception) for outcome in outcomes]


@workflow.defn
class Charges:
    @workflow.run
    async def run(self) -> list[str]:
        async def one(name: str, attempts: int, seconds: int) -> str:
            try:
                return await workflow.execute_activity(
                    "charge",
                    activity_id=name,
                    start_to_close_timeout=timedelta(seconds=seconds),
                    retry_policy=RetryPolicy(maximum_attempts=attempts),
                )
            except ActivityError as error:
                return type(error.cause).__name__

        steps = one("lost", 1, 1), one("reported", 1, 600), one("repeatable", 2, 600)
        return list(await asyncio.gather(*steps))


@workflow.defn
class Delegates:
    @workflow.run
    async def run(self) -> None:
        await workflow.execute_child_workflow("Idle", id="child", task_queue="nobody")


@activity.defn
async def charge() -> str:
    return "ran"


@pytest.mark.parametrize("is_reset", [False, True], ids=["begun", "reset"])
@pytest.mark.parametrize("is_foreign", [False, True], ids=["own", "foreign"])
async def test_only_requests_to_the_own_namespace_are_repeated(
    server: Server, tmp_path: pathlib.Path, is_foreign: bool, is_reset: bool
) -> None:
    old, new, bank = [await namespace(server) for _ in range(3)]
    async with working(old, "q", [Reaches]):
        await old.execute_workflow(Reaches.run, id="order", task_queue="q")
    file = export(old, tmp_path / "order.json", "-w", "order")
    text = file.read_text().replace(old.namespace, (bank if is_foreign else new).namespace)
    history = json.loads(text)["events"][:7]
    assert all(event["eventType"].endswith("INITIATED") for event in history[4:])
    if is_reset:
        end = {
            "eventType": "EVENT_TYPE_WORKFLOW_EXECUTION_TERMINATED",
            "eventTime": history[-1]["eventTime"],
            "workflowExecutionTerminatedEventAttributes": {},
        }
        started = history[2] | {"workflowTaskStartedEventAttributes": {"scheduledEventId": "8"}}
        history += [e | {"eventId": str(n)} for n, e in enumerate([history[1], started, end], 8)]
    file.write_text(json.dumps({"events": history}))
    near, far = [await c.start_workflow("Idle", id="other", task_queue="idle") for c in (new, bank)]
    said = bring(new, file, "--begin")
    if is_reset:
        reset = reset_request("order", 9, namespace=new.namespace)
        await new.workflow_service.reset_workflow_execution(reset)
    else:
        assert said.count("unanswered request") == 3 * is_foreign
    order = new.get_workflow_handle("order")
    async with working(new, "q", [Reaches]), asyncio.timeout(30):
        assert await order.result() == [is_foreign] * 3
    assert str(await events(order)).count("NAMESPACE_NOT_FOUND") == 3 * is_foreign
    assert (len(await kinds(near)), len(await kinds(far))) == (2 if is_foreign else 4, 2)


async def test_a_single_attempt_does_not_run_again(server: Server, tmp_path: pathlib.Path) -> None:
    old, new = await namespace(server), await namespace(server)
    async with working(old, "q", [Charges]):
        order = await old.start_workflow(Charges.run, id="order", task_queue="q")
        await await_event(order, "ACTIVITY_TASK_SCHEDULED", 3)
    said = bring(new, export(old, tmp_path / "order.json", "-w", "order"), "--begin")
    assert '"lost"' in said and '"reported"' in said and "repeatable" not in said
    order = new.get_workflow_handle("order")
    async with working(new, "q", [Charges], [charge]), asyncio.timeout(30):
        await await_event(order, "ACTIVITY_TASK_COMPLETED")
        ids = {"workflow_id": "order", "run_id": None, "activity_id": "reported"}
        await new.get_async_activity_handle(**ids).complete("by ID")
        assert await order.result() == ["TimeoutError", "by ID", "ran"]


async def test_an_old_file_restarts_only_wanted_activities(
    server: Server, tmp_path: pathlib.Path
) -> None:
    old, new = [RawWorker(await namespace(server), "order") for _ in range(2)]
    await old.start()
    prompt = old.activity("prompt", schedule_to_start_timeout={"seconds": 600})
    await old.decide(old.activity("unwanted"), prompt)
    for _ in range(2):
        await old.take_activity()
    await old.handle.signal("hear")
    await old.decide(command("request_cancel_activity_task", scheduled_event_id=5))
    file = export(old.client, tmp_path / "order.json", "-w", "order")
    file.write_text(re.sub(r'"\d{4}(-\d\d-\d\dT)', r'"2020\1', file.read_text()))
    said = bring(new.client, file, "--begin")
    task = await new.call("PollActivityTaskQueue", task_queue=new.queue)
    assert task.activity_id == "prompt" and '"unwanted" has a cancel request' in said
    assert task.current_attempt_scheduled_time.ToDatetime().year > 2020
    await new.call("RespondActivityTaskCanceledById", workflow_id="order", activity_id="unwanted")
    await await_event(new.handle, "ACTIVITY_TASK_CANCELED")


async def test_a_reset_acts_once_across_a_move(server: Server, pair: Pair) -> None:
    old = await namespace(server)
    order = await old.start_workflow("Idle", id="order", task_queue="nobody")
    await order.signal("hear")
    reset = reset_request("order", 3, namespace=old.namespace)
    first = await old.workflow_service.reset_workflow_execution(reset)
    assert reset.request_id not in str((await order.describe()).raw_description)
    everspan("import", "--from", server.address, "--to", pair.new.address, "-n", old.namespace)
    new = await Client.connect(pair.new.address)
    assert await new.workflow_service.reset_workflow_execution(reset) == first


async def test_a_closed_child_remembers_its_reset(server: Server, pair: Pair) -> None:
    old = await namespace(server)
    async with working(old, "q", [Delegates]):
        parent = await old.start_workflow(Delegates.run, id="order", task_queue="q")
        await await_event(parent, "CHILD_WORKFLOW_EXECUTION_STARTED")
        child = old.get_workflow_handle("child")
        await child.signal("hear")
        reset = reset_request("child", 3, namespace=old.namespace)
        first = await old.workflow_service.reset_workflow_execution(reset)
        await child.terminate()
        await await_event(parent, "WORKFLOW_EXECUTION_FAILED")
    servers = "--from", server.address, "--to", pair.new.address
    everspan("import", *servers, "-n", old.namespace)
    new = await Client.connect(pair.new.address)
    assert await new.workflow_service.reset_workflow_execution(reset) == first
