"""A reset run learns what became of all that it waits for."""

from __future__ import annotations

import pathlib
from collections.abc import AsyncIterator

import pytest
from families import AFTER_START, FAMILY, Ward, family, result
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.workflowservice.v1 import DeleteWorkflowExecutionRequest
from temporalio.client import Client, WorkflowHandle
from temporalio.workflow import ParentClosePolicy

from helpers import await_event, working
from support import harness
from support.polling import eventually
from support.rpcs import reset_request
from support.sdk.nexus_bank import Place, Transfer
from support.stored import stored_case

pytestmark = pytest.mark.everspan
# The event that completes the parent's first task.
BEFORE_START = 4


@pytest.fixture
async def worker(client: Client, name: str) -> AsyncIterator[None]:
    async with working(client, name, FAMILY):
        yield


async def reset(client: Client, name: str, run_id: str = "", point: int = AFTER_START) -> None:
    request = reset_request(name, point)
    request.workflow_execution.run_id = run_id
    await client.workflow_service.reset_workflow_execution(request)


async def delete(client: Client, name: str, run_id: str = "") -> None:
    run = WorkflowExecution(workflow_id=name, run_id=run_id)
    request = DeleteWorkflowExecutionRequest(namespace=client.namespace, workflow_execution=run)
    await client.workflow_service.delete_workflow_execution(request)


async def continue_as_new(client: Client, child: WorkflowHandle) -> None:
    run = client.get_workflow_handle(child.id, run_id=(await child.describe()).run_id)
    await run.signal(Ward.hear, "continue")
    await await_event(run, "WORKFLOW_EXECUTION_CONTINUED_AS_NEW")


@pytest.mark.usefixtures("worker")
async def test_a_child_that_ended_with_its_parent(client: Client, name: str) -> None:
    parent, child = await family(client, name, name, ParentClosePolicy.TERMINATE)
    await parent.terminate()
    await await_event(child, "WORKFLOW_EXECUTION_TERMINATED")
    await reset(client, name)
    assert await result(parent) == "TerminatedError"


@pytest.mark.usefixtures("worker")
@pytest.mark.parametrize(
    ("then", "expected"), [("", "late"), ("reuse", "late"), ("delete", "TerminatedError")]
)
async def test_a_child_that_outlived_its_parent(
    client: Client, name: str, then: str, expected: str
) -> None:
    parent, child = await family(client, name, name)
    await parent.terminate()
    if then == "reuse":
        await continue_as_new(client, child)
    await child.signal(Ward.hear, "late")
    await result(child)
    if then == "reuse":
        await client.execute_workflow(
            Ward.run, id=child.id, task_queue=name, start_signal="hear", start_signal_args=["other"]
        )
    if then == "delete":
        await delete(client, child.id)
    await reset(client, name)
    assert await result(parent) == expected


@pytest.mark.usefixtures("worker")
@pytest.mark.parametrize("first_to_end", ["parent", "child"])
async def test_a_child_belongs_to_the_last_reset(
    client: Client, name: str, first_to_end: str
) -> None:
    parent, child = await family(client, name, name, ParentClosePolicy.TERMINATE)
    base = (await parent.describe()).run_id
    await reset(client, name, base)
    await reset(client, name, base)
    await delete(client, name, base)
    if first_to_end == "child":
        await child.signal(Ward.hear, "alive")
        assert await result(parent) == "alive"
    else:
        await parent.terminate()
        await await_event(child, "WORKFLOW_EXECUTION_TERMINATED")


@pytest.mark.usefixtures("worker")
@pytest.mark.parametrize("policy", ["TERMINATE", "REQUEST_CANCEL", "ABANDON"])
async def test_a_reset_to_before_a_child(client: Client, name: str, policy: str) -> None:
    parent, child = await family(client, name, name, ParentClosePolicy[policy])
    first = client.get_workflow_handle(child.id, run_id=(await child.describe()).run_id)
    await reset(client, name, point=BEFORE_START)
    if policy == "TERMINATE":
        await await_event(first, "WORKFLOW_EXECUTION_TERMINATED")
        await await_event(parent, "CHILD_WORKFLOW_EXECUTION_STARTED")
        await child.signal(Ward.hear, "again")
        assert await result(parent) == "again"
    elif policy == "REQUEST_CANCEL":
        await await_event(first, "WORKFLOW_EXECUTION_CANCEL_REQUESTED")
    else:
        await await_event(parent, "START_CHILD_WORKFLOW_EXECUTION_FAILED")
        await first.signal(Ward.hear, "alive")
        assert await result(first) == "alive"


async def test_a_second_reset_ends_a_child_that_nobody_adopted(tmp_path: pathlib.Path) -> None:
    """Release 0.4.0 has reset the parent twice, and its child still names the base run."""
    facts = stored_case("child-not-adopted", tmp_path)
    with harness.process(tmp_path, tmp_path / "data") as server:
        client = await Client.connect(server.address)
        child = client.get_workflow_handle(facts["child"])
        await child.signal(Ward.hear, "alive")
        await reset(client, "parent", facts["base"], BEFORE_START)
        await await_event(child, "WORKFLOW_EXECUTION_TERMINATED")


async def test_a_reset_before_the_upgrade(tmp_path: pathlib.Path) -> None:
    """Release 0.4.0 has terminated a parent with its child, and then reset the parent."""
    stored_case("reset-after-termination", tmp_path)
    with harness.process(tmp_path, tmp_path / "data") as server:
        client = await Client.connect(server.address)
        async with working(client, "parent", FAMILY):
            assert await result(client.get_workflow_handle("parent")) == "TerminatedError"


@pytest.mark.parametrize("then", ["", "delete", "reuse"])
async def test_an_operation_that_outlived_its_caller(client: Client, name: str, then: str) -> None:
    place, what = Place(client, name), f"waits-{name}"
    await place.create()
    async with place.customers(), place.bank():
        caller = await place.call("transfer", what)
        await await_event(caller, "WORKFLOW_TASK_COMPLETED", 2)
        await caller.terminate()
        transfer = client.get_workflow_handle(f"transfer-{what}")
        await transfer.signal(Transfer.approve)

        async def is_refused() -> bool:
            [callback] = (await transfer.describe()).raw_description.callbacks
            return callback.HasField("last_attempt_failure")

        await eventually(is_refused, "the completion finds no operation")
        if then:
            await delete(client, transfer.id)
        if then == "reuse":
            await client.start_workflow(Ward.run, id=transfer.id, task_queue="nobody")
        await reset(client, caller.id)
        latest = client.get_workflow_handle(caller.id)
        if then:
            await await_event(latest, "NEXUS_OPERATION_FAILED")
        else:
            assert await result(latest) == f"sent {what}"
