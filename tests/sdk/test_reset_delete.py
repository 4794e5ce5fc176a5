"""Deleting runs, and resetting workflows."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest
from temporalio import activity, workflow
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.enums.v1 import EventType, ResetReapplyExcludeType
from temporalio.api.workflowservice.v1 import (
    DeleteWorkflowExecutionRequest,
    PollWorkflowTaskQueueRequest,
    ResetWorkflowExecutionRequest,
    RespondWorkflowTaskCompletedRequest,
)
from temporalio.client import Client, WorkflowExecutionStatus, WorkflowHandle
from temporalio.common import RetryPolicy
from temporalio.exceptions import ActivityError, ApplicationError
from temporalio.service import RPCStatusCode

from helpers import events, working
from support.polling import eventually
from support.rpcs import raises_status, reset_request
from support.sdk.collecting_workflow import Collect


async def delete(client: Client, workflow_id: str, run_id: str = "") -> None:
    """Deletes a run, or the latest of a workflow."""
    execution = WorkflowExecution(workflow_id=workflow_id, run_id=run_id)
    await client.workflow_service.delete_workflow_execution(
        DeleteWorkflowExecutionRequest(namespace=client.namespace, workflow_execution=execution)
    )


async def assert_gone(client: Client, handle: WorkflowHandle) -> None:
    """Nothing tells of the run any more."""
    for run_id in (None, handle.first_execution_run_id):
        with raises_status(RPCStatusCode.NOT_FOUND):
            await client.get_workflow_handle(handle.id, run_id=run_id).describe()
        with raises_status(RPCStatusCode.NOT_FOUND):
            await events(client.get_workflow_handle(handle.id, run_id=run_id))

    async def is_unlisted() -> bool:
        query = f"WorkflowId = '{handle.id}'"
        return [w async for w in client.list_workflows(query)] == []

    await eventually(is_unlisted, "the run is listed no more")
    with raises_status(RPCStatusCode.NOT_FOUND):
        await delete(client, handle.id)


async def test_an_open_run_is_deleted(client: Client, name: str) -> None:
    """It is terminated, and its ID is free for another."""
    handle = await client.start_workflow(Collect.run, id=name, task_queue=name)
    await delete(client, name)
    await assert_gone(client, handle)
    async with working(client, name, [Collect]):
        again = await client.start_workflow(Collect.run, id=name, task_queue=name)
        await again.signal(Collect.add, "new")
        await again.signal(Collect.end)
        assert await again.result() == ["new"]


async def test_a_closed_run_is_deleted(client: Client, name: str) -> None:
    """Even with its worker still there."""
    async with working(client, name, [Collect]):
        handle = await client.start_workflow(Collect.run, id=name, task_queue=name)
        await handle.signal(Collect.end)
        await handle.result()
        assert await handle.query(Collect.all) == []
        await delete(client, name, handle.first_execution_run_id or "")
        await assert_gone(client, handle)


async def test_an_earlier_run_is_deleted_alone(client: Client, name: str) -> None:
    """The latest run of the ID stays."""
    first = await client.start_workflow(Collect.run, id=name, task_queue=name)
    await first.terminate()
    second = await client.start_workflow(Collect.run, id=name, task_queue=name)
    await delete(client, name, first.first_execution_run_id or "")
    described = await client.get_workflow_handle(name).describe()
    assert described.run_id == second.first_execution_run_id
    await second.terminate()


async def reset(
    client: Client, workflow_id: str, event_id: int, request_id: str, **fields: Any
) -> WorkflowHandle:
    """Resets the latest run to before the end of a workflow task."""
    response = await client.workflow_service.reset_workflow_execution(
        ResetWorkflowExecutionRequest(
            namespace=client.namespace,
            workflow_execution=WorkflowExecution(workflow_id=workflow_id),
            reason="test",
            workflow_task_finish_event_id=event_id,
            request_id=request_id,
            **fields,
        )
    )
    return client.get_workflow_handle(workflow_id, run_id=response.run_id)


async def first_completed(handle: WorkflowHandle) -> int:
    """The event that completed the first workflow task."""
    kind = EventType.EVENT_TYPE_WORKFLOW_TASK_COMPLETED
    return next(e.event_id for e in await events(handle) if e.event_type == kind)


async def test_a_reset_takes_signals_over(client: Client, name: str) -> None:
    """An open run ends, and its workflow goes on in another."""
    async with working(client, name, [Collect]):
        old = await client.start_workflow(Collect.run, id=name, task_queue=name)
        await old.signal(Collect.add, "one")
        await old.signal(Collect.add, "two")

        async def has_both() -> bool:
            return await old.query(Collect.all) == ["one", "two"]

        await eventually(has_both, "both signals arrived")
        new = await reset(client, name, await first_completed(old), "reset")
        first = client.get_workflow_handle(name, run_id=old.first_execution_run_id)
        assert (await first.describe()).status == WorkflowExecutionStatus.TERMINATED
        assert new.run_id != first.run_id
        await client.get_workflow_handle(name).signal(Collect.end)
        assert await new.result() == ["one", "two"]


@pytest.mark.everspan
async def test_another_reset_keeps_what_came_since(client: Client, name: str) -> None:
    async with working(client, name, [Collect]):
        first = await client.start_workflow(Collect.run, id=name, task_queue=name)
        runs, latest, sent = [first.result_run_id], client.get_workflow_handle(name), []
        for number, base in enumerate([0, 0, 0, 1]):
            await latest.execute_update(Collect.put, f"update {number}")
            await latest.signal(Collect.add, "signal")
            sent += [f"update {number}", "signal"]
            request = reset_request(name, 3, namespace=client.namespace)
            request.workflow_execution.run_id = runs[base]
            runs.append((await client.workflow_service.reset_workflow_execution(request)).run_id)
            assert sorted(await latest.query(Collect.all)) == sorted(sent)


async def test_a_reset_takes_updates_over(client: Client, name: str) -> None:
    """The workflow is given them again, in their order, and their callers find the answers."""
    async with working(client, name, [Collect]):
        old = await client.start_workflow(Collect.run, id=name, task_queue=name)
        for what in ("one", "two"):
            await old.execute_update(Collect.put, what, id=what)
        first = client.get_workflow_handle(name, run_id=old.first_execution_run_id)
        new = await reset(client, name, await first_completed(first), "reset")
        for what in ("one", "two"):
            assert await new.get_update_handle(what).result() == f"put {what}"
        # Once by its ID, as before.
        assert await new.execute_update(Collect.put, "other", id="one") == "put one"
        await new.execute_update(Collect.put, "three", id="three")
        again = await reset(client, name, await first_completed(first), "again")
        await again.signal(Collect.end)
        assert await again.result() == ["one", "two", "three"]
        admitted = EventType.EVENT_TYPE_WORKFLOW_EXECUTION_UPDATE_ADMITTED
        kinds = [e.event_type for e in await events(again)]
        assert kinds.count(admitted) == 3


async def test_a_reset_leaves_updates_behind(client: Client, name: str) -> None:
    """If it is told to."""
    async with working(client, name, [Collect]):
        old = await client.start_workflow(Collect.run, id=name, task_queue=name)
        await old.execute_update(Collect.put, "lost", id="u")
        await old.signal(Collect.add, "kept")
        new = await reset(
            client,
            name,
            await first_completed(old),
            "reset",
            reset_reapply_exclude_types=[ResetReapplyExcludeType.RESET_REAPPLY_EXCLUDE_TYPE_UPDATE],
        )
        await new.signal(Collect.end)
        assert await new.result() == ["kept"]


async def test_a_reset_happens_once(client: Client, name: str) -> None:
    """The same request again is answered with the same run."""
    async with working(client, name, [Collect]):
        old = await client.start_workflow(Collect.run, id=name, task_queue=name)
        await old.signal(Collect.end)
        assert await old.result() == []
        first = client.get_workflow_handle(name, run_id=old.first_execution_run_id)
        event_id = await first_completed(first)
        new = await reset(client, name, event_id, "reset")
        again = await reset(client, name, event_id, "reset")
        assert again.run_id == new.run_id
        # The signal that ended it came again.
        assert await new.result() == []


async def test_a_reset_survives_a_deletion(client: Client, name: str) -> None:
    """The run that was reset can go; the new one has its history for itself."""
    async with working(client, name, [Collect]):
        old = await client.start_workflow(Collect.run, id=name, task_queue=name)
        await old.signal(Collect.add, "kept")

        async def has_it() -> bool:
            return await old.query(Collect.all) == ["kept"]

        await eventually(has_it, "the signal arrived")
        new = await reset(client, name, await first_completed(old), "reset")
        await delete(client, name, old.first_execution_run_id or "")
        await client.get_workflow_handle(name).signal(Collect.end)
        assert await new.result() == ["kept"]


@workflow.defn
class Impatient:
    """Gives an activity two seconds; tells what came of it."""

    @workflow.run
    async def run(self, queue: str) -> str:
        try:
            return await workflow.execute_activity(
                "third_time",
                task_queue=queue,
                schedule_to_close_timeout=timedelta(seconds=2),
                retry_policy=RetryPolicy(initial_interval=timedelta(milliseconds=50)),
            )
        except ActivityError as error:
            return type(error.cause).__name__

    @workflow.signal
    def nudge(self) -> None:
        """Makes a workflow task."""


@activity.defn
async def third_time() -> str:
    if activity.info().attempt < 3:
        raise ApplicationError("not yet")
    return "well"


async def test_an_activity_has_its_time_whole_after_a_reset(client: Client, name: str) -> None:
    """Nobody took it in time; after the reset it is retried like any other."""
    async with working(client, name, [Impatient]):
        first = await client.start_workflow(
            Impatient.run, f"{name}-activities", id=name, task_queue=name
        )
        completed = EventType.EVENT_TYPE_WORKFLOW_TASK_COMPLETED

        async def tasks() -> list[int]:
            return [e.event_id for e in await events(first) if e.event_type == completed]

        await eventually(tasks, "the first task")
        await first.signal(Impatient.nudge)

        async def second() -> int | None:
            return next(iter((await tasks())[1:]), None)

        point = await eventually(second, "the second task")
        assert await first.result() == "TimeoutError"
        reset = await client.workflow_service.reset_workflow_execution(
            reset_request(
                name,
                point,
                namespace=client.namespace,
                reason="there is a worker now",
                request_id="reset",
            )
        )
        async with working(client, f"{name}-activities", activities=[third_time]):
            assert await client.get_workflow_handle(name, run_id=reset.run_id).result() == "well"


@pytest.mark.everspan
async def test_a_reset_with_a_condition_spares_a_later_run(client: Client, name: str) -> None:
    """The page's retries have this condition."""
    async with working(client, name, [Collect]):
        first = await client.start_workflow(Collect.run, id=name, task_queue=name)
        await first.signal(Collect.end)
        await first.result()
        later = await client.start_workflow(Collect.run, id=name, task_queue=name)
    request = ResetWorkflowExecutionRequest(
        namespace=client.namespace,
        workflow_execution=WorkflowExecution(workflow_id=name, run_id=first.result_run_id),
        workflow_task_finish_event_id=await first_completed(
            client.get_workflow_handle(name, run_id=first.result_run_id)
        ),
        request_id=f"everspan-if-latest:{first.result_run_id}:a",
    )
    with raises_status(RPCStatusCode.FAILED_PRECONDITION, match="another run"):
        await client.workflow_service.reset_workflow_execution(request)
    assert (await later.describe()).run_id == later.result_run_id
    request.request_id = f"everspan-if-latest:{later.result_run_id}:a"
    begun = [await client.workflow_service.reset_workflow_execution(request) for _ in range(2)]
    assert [reply.run_id for reply in begun] == [(await later.describe()).run_id] * 2


@pytest.mark.everspan
async def test_a_reset_repeats_requests_without_an_answer(client: Client, name: str) -> None:
    """The new run lacks the answers to signals and a cancel request. Each arrives only once."""
    service, queue = client.workflow_service, {"name": name}
    sender = await client.start_workflow("Sender", id=name, task_queue=name)

    async def decide(*commands: tuple[str, dict[str, Any]]) -> None:
        poll = PollWorkflowTaskQueueRequest(namespace=client.namespace, task_queue=queue)
        task = await service.poll_workflow_task_queue(poll)
        completed = RespondWorkflowTaskCompletedRequest(
            namespace=client.namespace,
            task_token=task.task_token,
            commands=[
                {
                    "command_type": f"COMMAND_TYPE_{kind.upper()}",
                    f"{kind}_command_attributes": attributes,
                }
                for kind, attributes in commands
            ],
            force_create_new_workflow_task=True,
        )
        await service.respond_workflow_task_completed(completed)

    async def count(handle: WorkflowHandle, *kinds: str) -> list[int]:
        history = await events(handle)
        return [sum(e.HasField(f"{kind}_event_attributes") for e in history) for kind in kinds]

    async def is_answered() -> bool:
        return [1, 1, 1] == await count(
            sender,
            "external_workflow_execution_signaled",
            "external_workflow_execution_cancel_requested",
            "signal_external_workflow_execution_failed",
        )

    child = {"workflow_id": f"{name}-child"}
    start = {"workflow_type": {"name": "Child"}, "task_queue": {"name": f"{name}-nobody"}}
    start["parent_close_policy"] = "PARENT_CLOSE_POLICY_ABANDON"
    await decide(("start_child_workflow_execution", child | start))

    async def has_child() -> bool:
        return await count(sender, "child_workflow_execution_started") == [1]

    await eventually(has_child, "the child starts")
    signal = {"signal_name": "s", "execution": child, "child_workflow_only": True}
    await decide(
        ("signal_external_workflow_execution", signal),
        ("request_cancel_external_workflow_execution", child | {"child_workflow_only": True}),
        ("signal_external_workflow_execution", signal | {"execution": {"workflow_id": name}}),
    )
    await eventually(is_answered, "the base run gets its answers")
    history = await events(sender)
    kind = EventType.EVENT_TYPE_WORKFLOW_TASK_SCHEDULED
    point = 1 + max(event.event_id for event in history if event.event_type == kind)
    # Without any event from after the point, the answers are lost as if they had come too late.
    nothing = [kind for kind in ResetReapplyExcludeType.values() if kind]
    for number in range(2):
        await reset(client, name, point, f"r{number}", reset_reapply_exclude_types=nothing)
        await eventually(is_answered, "the new run gets its answers")
    received = ("workflow_execution_signaled", "workflow_execution_cancel_requested")
    assert await count(client.get_workflow_handle(f"{name}-child"), *received) == [1, 1]
    assert await count(sender, *received) == [0, 0]

    # A later run of the receiver's ID does not take them either.
    await client.get_workflow_handle(f"{name}-child").terminate()
    later = await client.start_workflow("Child", id=f"{name}-child", task_queue=f"{name}-nobody")
    await reset(client, name, point, "last", reset_reapply_exclude_types=nothing)
    await eventually(is_answered, "the last run gets its answers")
    assert await count(later, *received) == [0, 0]
