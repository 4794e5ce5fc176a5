"""Nexus: a workflow calls what another team's workers offer, be it in another namespace."""

from __future__ import annotations

import asyncio
import uuid
from datetime import timedelta
from typing import Any, AsyncIterator, Callable

import nexusrpc
import nexusrpc.handler
import pytest
import pytest_asyncio
from temporalio.api.common.v1 import Payload, WorkflowExecution
from temporalio.api.enums.v1 import CallbackState, EventType, PendingNexusOperationState
from temporalio.api.nexus.v1 import (
    EndpointSpec,
    HandlerError,
    Response,
    StartOperationResponse,
)
from temporalio.api.operatorservice.v1 import (
    CreateNexusEndpointRequest,
    DeleteNamespaceRequest,
    DeleteNexusEndpointRequest,
    GetNexusEndpointRequest,
    ListNexusEndpointsRequest,
    UpdateNexusEndpointRequest,
)
from temporalio.api.taskqueue.v1 import TaskQueue
from temporalio.api.workflowservice.v1 import (
    DeleteWorkflowExecutionRequest,
    PollNexusTaskQueueRequest,
    ResetWorkflowExecutionRequest,
    RespondNexusTaskCompletedRequest,
    RespondNexusTaskFailedRequest,
)
from temporalio.client import (
    Client,
    WorkflowExecutionStatus,
    WorkflowFailureError,
    WorkflowHandle,
)
from temporalio.exceptions import (
    ApplicationError,
    CancelledError,
    NexusOperationError,
    TimeoutError,
)
from temporalio.service import RPCError, RPCStatusCode

from support.polling import eventually
from support.rpcs import raises_status, register_namespace
from support.sdk.nexus_bank import Doubter, Place, Transfer


@pytest_asyncio.fixture
async def place(client: Client, name: str) -> AsyncIterator[Place]:
    place = Place(client, name)
    await place.create()
    async with place.customers():
        yield place


async def failure(handle: WorkflowHandle[Any, Any]) -> BaseException | None:
    """Why the operation did not succeed."""
    with pytest.raises(WorkflowFailureError) as failed:
        await handle.result()
    assert isinstance(failed.value.cause, NexusOperationError)
    assert failed.value.cause.service == "Bank"
    return failed.value.cause.cause


async def kinds(handle: WorkflowHandle[Any, Any]) -> list[str]:
    """The names of the events that speak of Nexus."""
    prefix = "EVENT_TYPE_NEXUS_OPERATION_"
    names = [EventType.Name(e.event_type) async for e in handle.fetch_history_events()]
    return [name.removeprefix(prefix) for name in names if name.startswith(prefix)]


async def test_an_operation_that_answers_at_once(place: Place) -> None:
    async with place.bank():
        handle = await place.call("rate", "euro")
        assert await handle.result() == "euro is 1.1"
    assert await kinds(handle) == ["SCHEDULED", "COMPLETED"]


async def test_an_operation_that_is_a_workflow(place: Place) -> None:
    what = f"10-{uuid.uuid4()}"
    async with place.bank():
        handle = await place.call("transfer", what)
        assert await handle.result() == f"sent {what}"
    assert await kinds(handle) == ["SCHEDULED", "STARTED", "COMPLETED"]

    # Each names the other.
    transfer = place.client.get_workflow_handle(f"transfer-{what}")
    events = [e async for e in handle.fetch_history_events()]
    [started] = [e for e in events if e.HasField("nexus_operation_started_event_attributes")]
    assert started.links[0].workflow_event.workflow_id == transfer.id
    first = await anext(transfer.fetch_history_events())
    [callback] = first.workflow_execution_started_event_attributes.completion_callbacks
    assert callback.links[0].workflow_event.workflow_id == handle.id
    assert callback.links[0].workflow_event.event_ref.event_id == 5

    async def is_answered() -> bool:
        described = (await transfer.describe()).raw_description
        return described.callbacks[0].state == CallbackState.CALLBACK_STATE_SUCCEEDED

    await eventually(is_answered, "the callback is answered")


async def test_operations_that_do_not_succeed(place: Place) -> None:
    async with place.bank():
        cause = await failure(await place.call("rate", "fails"))
        assert isinstance(cause, ApplicationError) and cause.message == "no rate"
        cause = await failure(await place.call("rate", "canceled"))
        assert isinstance(cause, CancelledError)
        cause = await failure(await place.call("rate", "refused"))
        assert isinstance(cause, nexusrpc.HandlerError)
        assert cause.type == nexusrpc.HandlerErrorType.BAD_REQUEST
        handle = await place.call("transfer", "fails")
        cause = await failure(handle)
        assert isinstance(cause, ApplicationError) and cause.type == "Funds"
        assert await kinds(handle) == ["SCHEDULED", "STARTED", "FAILED"]


async def test_a_handler_that_is_busy_is_asked_again(place: Place) -> None:
    async with place.bank():
        handle = await place.call("rate", "later")

        async def waits() -> bool:
            pending = (await handle.describe()).raw_description.pending_nexus_operations
            state = PendingNexusOperationState.PENDING_NEXUS_OPERATION_STATE_BACKING_OFF
            return bool(pending) and pending[0].state == state and pending[0].attempt == 1

        await eventually(waits, "the second attempt waits")
        assert await handle.result() == "later is 1.1"
    assert place.handler.calls == 3


async def test_a_worker_that_comes_late(place: Place) -> None:
    handle = await place.call("rate", "yen")

    async def is_scheduled() -> bool:
        return await kinds(handle) == ["SCHEDULED"]

    await eventually(is_scheduled, "the operation waits")
    async with place.bank():
        assert await handle.result() == "yen is 1.1"


async def test_an_operation_whose_time_is_over(place: Place) -> None:
    async with place.bank():
        handle = await place.call("transfer", f"waits-{uuid.uuid4()}", "in a second")
        assert isinstance(await failure(handle), TimeoutError)
        assert await kinds(handle) == ["SCHEDULED", "STARTED", "TIMED_OUT"]


async def test_an_operation_that_is_cancelled(place: Place) -> None:
    async with place.bank():
        handle = await place.call("transfer", f"waits-{uuid.uuid4()}", "cancels")
        assert isinstance(await failure(handle), CancelledError)
    events = ["CANCEL_REQUESTED", "CANCEL_REQUEST_COMPLETED", "CANCELED"]
    assert await kinds(handle) == ["SCHEDULED", "STARTED", *events]


async def test_one_workflow_for_two_operations(place: Place) -> None:
    """The second attaches itself to what the first began."""
    what = f"waits-{uuid.uuid4()}"
    async with place.bank():
        handles = [await place.call("transfer", what) for _ in range(2)]

        async def both_started() -> bool:
            return all([await kinds(handle) == ["SCHEDULED", "STARTED"] for handle in handles])

        await eventually(both_started, "both operations are started")
        transfer = place.client.get_workflow_handle(f"transfer-{what}")
        assert len((await transfer.describe()).raw_description.callbacks) == 2
        await transfer.signal(Transfer.approve)
        assert await asyncio.gather(*(h.result() for h in handles)) == [f"sent {what}"] * 2


async def test_a_caller_that_is_reset_meanwhile(place: Place) -> None:
    """The run that goes on has the operation, though the one that began it is deleted."""
    what = f"waits-{uuid.uuid4()}"
    async with place.bank():
        handle = await place.call("transfer", what)

        async def knows() -> bool:
            events = [EventType.Name(e.event_type) async for e in handle.fetch_history_events()]
            return events[-1] == "EVENT_TYPE_WORKFLOW_TASK_COMPLETED" and len(events) > 6

        await eventually(knows, "the workflow knows that the operation was started")
        execution = WorkflowExecution(workflow_id=handle.id, run_id=handle.first_execution_run_id)
        service, namespace = place.client.workflow_service, place.client.namespace
        reset = ResetWorkflowExecutionRequest(
            namespace=namespace,
            workflow_execution=execution,
            workflow_task_finish_event_id=len([e async for e in handle.fetch_history_events()]),
            request_id=str(uuid.uuid4()),
        )
        await service.reset_workflow_execution(reset)
        delete = DeleteWorkflowExecutionRequest(namespace=namespace, workflow_execution=execution)
        await service.delete_workflow_execution(delete)

        async def is_gone() -> bool:
            try:
                await place.client.get_workflow_handle(
                    handle.id, run_id=execution.run_id
                ).describe()
            except RPCError as error:
                return error.status == RPCStatusCode.NOT_FOUND
            return False

        await eventually(is_gone, "the first run is deleted")
        await place.client.get_workflow_handle(f"transfer-{what}").signal(Transfer.approve)
        assert await place.client.get_workflow_handle(handle.id).result() == f"sent {what}"


async def test_an_endpoint_that_is_gone_when_operations_are_cancelled(place: Place) -> None:
    """They cannot be, and go on."""
    what = f"waits-{uuid.uuid4()}"
    client, operator = place.client, place.client.operator_service
    async with place.bank():
        handle = await client.start_workflow(
            Doubter.run, args=[place.endpoint, what], id=place.name, task_queue=place.name
        )

        async def are_started() -> bool:
            return (await kinds(handle)).count("STARTED") == 2

        await eventually(are_started, "both operations are started")
        named = ListNexusEndpointsRequest(name=place.endpoint)
        [found] = (await operator.list_nexus_endpoints(named)).endpoints
        gone = DeleteNexusEndpointRequest(id=found.id, version=found.version)
        await operator.delete_nexus_endpoint(gone)
        await handle.signal(Doubter.doubt)

        async def have_failed() -> bool:
            return (await kinds(handle)).count("CANCEL_REQUEST_FAILED") == 2

        await eventually(have_failed, "neither can be cancelled")
        for n in range(2):
            transfer = client.get_workflow_handle(f"transfer-{what}-{n}")
            await transfer.signal(Transfer.approve)
        assert await handle.result() == [f"sent {what}-{n}" for n in range(2)]


async def test_the_last_run_of_a_chain_completes_it(place: Place) -> None:
    async with place.bank():
        handle = await place.call("transfer", "again")
        assert await handle.result() == "sent again"
    assert await kinds(handle) == ["SCHEDULED", "STARTED", "COMPLETED"]


async def test_a_run_of_a_cron_schedule_completes_it(place: Place) -> None:
    """The first to end answers, well or not: the schedule goes on for ever."""
    async with place.bank():
        for how in ("", "fails"):
            what = f"each second {uuid.uuid4()} {how}"
            handle = await place.call("transfer", what)
            if how:
                cause = await failure(handle)
                assert isinstance(cause, ApplicationError) and cause.message == "no funds"
            else:
                assert await handle.result() == f"sent {what}"
            transfer = place.client.get_workflow_handle(f"transfer-{what}")
            described = await transfer.describe()
            assert described.status == WorkflowExecutionStatus.RUNNING
            assert not described.raw_description.callbacks
            await transfer.terminate()


async def test_workers_of_another_namespace(client: Client, server: Any, name: str) -> None:
    other = f"bank-{uuid.uuid4().hex[:10]}"
    await register_namespace(client, other)
    place = Place(client, name)
    endpoint = await place.create(namespace=other)
    bank = await Client.connect(server.address, namespace=other)
    what = f"far-{uuid.uuid4()}"
    async with place.customers(), place.bank(bank):
        handle = await place.call("transfer", what)
        assert await handle.result() == f"sent {what}"
        assert (await bank.get_workflow_handle(f"transfer-{what}").describe()).id

    # It is needed for as long as the endpoint leads there.
    delete = DeleteNamespaceRequest(namespace=other)
    with raises_status(RPCStatusCode.FAILED_PRECONDITION, match="target of a Nexus endpoint"):
        await client.operator_service.delete_namespace(delete)
    gone = DeleteNexusEndpointRequest(id=endpoint.id, version=endpoint.version)
    await client.operator_service.delete_nexus_endpoint(gone)
    await client.operator_service.delete_namespace(delete)


async def test_a_server_that_is_killed_meanwhile(durable_server: Any, name: str) -> None:
    """The operation is begun once, and completed once."""
    place = Place(await Client.connect(durable_server.address), name)
    await place.create()
    what = f"waits-{uuid.uuid4()}"
    async with place.customers(), place.bank():
        handle = await place.call("transfer", what)

        async def is_started() -> bool:
            return await kinds(handle) == ["SCHEDULED", "STARTED"]

        await eventually(is_started, "the operation is started")
        await asyncio.to_thread(durable_server.kill9)
        await asyncio.to_thread(durable_server.start)
        await place.client.get_workflow_handle(f"transfer-{what}").signal(Transfer.approve)
        assert await handle.result() == f"sent {what}"
    assert await kinds(handle) == ["SCHEDULED", "STARTED", "COMPLETED"]


async def test_an_endpoint_s_life(client: Client, name: str) -> None:
    place = Place(client, name)
    operator = client.operator_service
    endpoint = await place.create()
    assert endpoint.version == 1 and not endpoint.HasField("last_modified_time")

    async def refused(call: Callable[[Any], Any], request: Any, status: RPCStatusCode) -> str:
        with raises_status(status) as error:
            await call(request)
        return error.value.message

    again = CreateNexusEndpointRequest(spec=place.target())
    exists = RPCStatusCode.ALREADY_EXISTS
    assert "already registered" in await refused(operator.create_nexus_endpoint, again, exists)
    bad = CreateNexusEndpointRequest(spec=EndpointSpec(name="not a name"))
    invalid = RPCStatusCode.INVALID_ARGUMENT
    message = await refused(operator.create_nexus_endpoint, bad, invalid)
    assert "must match the regex" in message and "empty target variant" in message

    spec = place.target(task_queue="another")
    update = UpdateNexusEndpointRequest(id=endpoint.id, version=1, spec=spec)
    assert (await operator.update_nexus_endpoint(update)).endpoint.version == 2
    stale = RPCStatusCode.FAILED_PRECONDITION
    message = await refused(operator.update_nexus_endpoint, update, stale)
    assert message == "nexus endpoint version mismatch. received: 1 expected 2"
    got = await operator.get_nexus_endpoint(GetNexusEndpointRequest(id=endpoint.id))
    assert got.endpoint.spec.target.worker.task_queue == "another"
    assert got.endpoint.HasField("last_modified_time")
    named = ListNexusEndpointsRequest(name=place.endpoint)
    assert [e.id for e in (await operator.list_nexus_endpoints(named)).endpoints] == [endpoint.id]

    listed, token = [], b""
    while page := await operator.list_nexus_endpoints(
        ListNexusEndpointsRequest(page_size=1, next_page_token=token)
    ):
        listed += [e.id for e in page.endpoints]
        if not (token := page.next_page_token):
            break
    assert endpoint.id in listed and len(set(listed)) == len(listed)

    await operator.delete_nexus_endpoint(DeleteNexusEndpointRequest(id=endpoint.id, version=2))
    missing = GetNexusEndpointRequest(id=endpoint.id)
    await refused(operator.get_nexus_endpoint, missing, RPCStatusCode.NOT_FOUND)


async def test_an_older_worker_s_answers(place: Place) -> None:
    """Failures come as JSON from those who do not know better."""
    service = place.client.workflow_service
    queue = TaskQueue(name=place.queue)

    async def task() -> Any:
        poll = PollNexusTaskQueueRequest(namespace="default", task_queue=queue, identity="old")
        task = await service.poll_nexus_task_queue(poll, timeout=timedelta(seconds=20))
        assert task.request.start_operation.operation == "rate"
        assert task.request.header["request-timeout"].endswith("ms")
        return task.task_token

    handle = await place.call("rate", "dollar")
    error = HandlerError(error_type="NOT_FOUND")
    error.failure.message = "no such rate"
    answer = RespondNexusTaskFailedRequest(namespace="default", task_token=await task())
    answer.error.CopyFrom(error)
    await service.respond_nexus_task_failed(answer)
    cause = await failure(handle)
    assert isinstance(cause, nexusrpc.HandlerError) and "no such rate" in str(cause)

    handle = await place.call("rate", "dollar")
    start = StartOperationResponse()
    start.operation_error.operation_state = "failed"
    failed = start.operation_error.failure
    failed.message = "closed"
    failed.metadata["type"] = "temporal.api.failure.v1.Failure"
    failed.details = b'{"applicationFailureInfo": {"type": "Closed"}}'
    token = await task()
    done = RespondNexusTaskCompletedRequest(
        namespace="default", task_token=token, response=Response(start_operation=start)
    )
    await service.respond_nexus_task_completed(done)
    cause = await failure(handle)
    assert isinstance(cause, ApplicationError) and (cause.type, cause.message) == (
        "Closed",
        "closed",
    )

    # It was answered: whoever answers again is not heard.
    start = StartOperationResponse()
    start.sync_success.payload.CopyFrom(Payload(data=b"1"))
    done.response.start_operation.CopyFrom(start)
    with raises_status(RPCStatusCode.NOT_FOUND):
        await service.respond_nexus_task_completed(done)
