"""Nexus operations without a workflow."""

from __future__ import annotations

from typing import Any

from temporalio.api.common.v1 import message_pb2 as common
from temporalio.api.enums.v1 import common_pb2 as enums
from temporalio.api.failure.v1 import message_pb2 as failure_pb2
from temporalio.api.nexus.v1 import message_pb2 as nexus
from temporalio.api.operatorservice.v1 import request_response_pb2 as operator
from temporalio.api.sdk.v1 import user_metadata_pb2 as sdk
from temporalio.api.taskqueue.v1 import message_pb2 as taskqueue
from temporalio.api.workflowservice.v1 import request_response_pb2 as api

from driver import IDENTITY, Tape
from programs import program
from programs.standalone_activities import compare_lists
from values import application_failure, payload, seconds

STARTED, CLOSED = 1, 2


def endpoint(t: Tape) -> None:
    """Creates the program's endpoint, whose workers poll the program's queue."""

    def create(name: str, queue: str) -> None:
        worker = nexus.EndpointTarget.Worker(namespace=t.namespace, task_queue=queue)
        target = nexus.EndpointTarget(worker=worker)
        spec = nexus.EndpointSpec(name=t.named(name), target=target)
        t.call("CreateNexusEndpoint", operator.CreateNexusEndpointRequest(spec=spec))

    def is_known() -> bool:
        with t.muted():
            probe = {"operation_id": t.named("probe"), "endpoint": t.named("last")}
            return bool(start(t, fails=None, **probe))

    with t.muted():
        create("endpoint", t.queue)
        create("last", t.named("nobody"))
        # The real server's frontend hears of endpoints in their order, and a little later.
        t.await_condition(is_known, "the endpoints are known")
        on(t, "Terminate", operation_id=t.named("probe"))


def start(t: Tape, fails: bool | None = False, **fields: Any) -> str:
    """Starts the program's operation, or one of another ID; gives its run ID."""
    given = {
        "operation_id": t.workflow_id,
        "endpoint": t.named("endpoint"),
        "service": "shop",
        "operation": "pay",
        "request_id": f"start-{t.unique}",
        "input": payload("input"),
        **fields,
    }
    request = api.StartNexusOperationExecutionRequest(
        namespace=t.namespace,
        identity=IDENTITY,
        **{name: value for name, value in given.items() if value is not None},
    )
    response = t.call("StartNexusOperationExecution", request, fails=fails)
    return response.run_id if response else ""


def on(t: Tape, method: str, fails: bool | None = False, **fields: Any) -> Any:
    """Calls `{method}NexusOperationExecution` on the program's operation."""
    name = f"{method}NexusOperationExecution"
    request_type = getattr(api, f"{name}Request")
    named = {"operation_id": t.workflow_id, **fields}
    if "identity" in request_type.DESCRIPTOR.fields_by_name:
        named.setdefault("identity", IDENTITY)
    return t.call(name, request_type(namespace=t.namespace, **named), fails=fails)


def describe(t: Tape, **fields: Any) -> Any:
    """Describes the operation with all there is."""
    return on(t, "Describe", **{"include_input": True, "include_outcome": True, **fields})


def take(t: Tape) -> api.PollNexusTaskQueueResponse:
    """Has a worker take the next request."""

    def shown(task: api.PollNexusTaskQueueResponse) -> Any:
        request = task.request
        asked = request.start_operation if request.HasField("start_operation") else None
        # What the server needs for itself, and how much time is left, are its own affair.
        header = {name: value for name, value in request.header.items() if name == "trace"}
        if asked is None:
            return {"header": header, "cancel": t.normaliser.message(request.cancel_operation)}
        return {
            "header": header,
            "start": t.normaliser.message(
                nexus.StartOperationRequest(
                    service=asked.service,
                    operation=asked.operation,
                    request_id=asked.request_id,
                    payload=asked.payload,
                    links=asked.links,
                )
            ),
        }

    queue = taskqueue.TaskQueue(name=t.queue)
    request = api.PollNexusTaskQueueRequest(
        namespace=t.namespace, task_queue=queue, identity=IDENTITY
    )
    return t.call("PollNexusTaskQueue", request, shown=shown)


def answer(t: Tape, task: Any, fails: bool | None = False, **variant: Any) -> None:
    """Answers a request to start an operation."""
    response = nexus.Response(start_operation=nexus.StartOperationResponse(**variant))
    request = api.RespondNexusTaskCompletedRequest(
        namespace=t.namespace, identity=IDENTITY, task_token=task.task_token, response=response
    )
    t.call("RespondNexusTaskCompleted", request, fails=fails)


def begun(t: Tape, task: Any) -> None:
    """The handler says that the operation goes on."""
    answer(t, task, async_success=nexus.StartOperationResponse.Async(operation_token="order-7"))


def refuse(t: Tape, task: Any, kind: str) -> None:
    """The handler fails."""
    info = failure_pb2.NexusHandlerFailureInfo(type=kind)
    failure = failure_pb2.Failure(message="no", nexus_handler_failure_info=info)
    request = api.RespondNexusTaskFailedRequest(
        namespace=t.namespace, identity=IDENTITY, task_token=task.task_token, failure=failure
    )
    t.call("RespondNexusTaskFailed", request)


@program
def call_completed(t: Tape) -> None:
    """An answer at once."""
    endpoint(t)
    summary = sdk.UserMetadata(summary=payload("summary"), details=payload("details"))
    start(
        t,
        user_metadata=summary,
        nexus_header={"Trace": "id"},
        schedule_to_close_timeout=seconds(100),
        start_to_close_timeout=seconds(200),
    )
    describe(t)
    on(t, "Describe")
    result = nexus.StartOperationResponse.Sync(payload=payload("result"))
    answer(t, take(t), sync_success=result)
    on(t, "Poll")
    describe(t)
    on(t, "Describe")


@program
def call_started(t: Tape) -> None:
    """One that goes on, until it is terminated."""
    endpoint(t)
    start(t)
    begun(t, take(t))
    on(t, "Poll", wait_stage=STARTED)
    describe(t)
    on(t, "Terminate", reason="why", request_id="one")
    on(t, "Terminate", reason="why", request_id="one")
    on(t, "Terminate", reason="why", request_id="two", fails=True)
    on(t, "Poll", wait_stage=STARTED)
    describe(t)
    on(t, "RequestCancel", fails=True)


@program
def call_failed(t: Tape) -> None:
    """What the handler says of the operation, and of itself."""
    endpoint(t)
    start(t)
    answer(t, take(t), failure=application_failure("no money", "Funds", non_retryable=True))
    on(t, "Poll")
    describe(t)
    start(t, request_id="2")
    info = failure_pb2.CanceledFailureInfo()
    answer(t, take(t), failure=failure_pb2.Failure(message="no", canceled_failure_info=info))
    on(t, "Poll")
    start(t, request_id="3")
    refuse(t, take(t), "BAD_REQUEST")
    on(t, "Poll")
    describe(t)


@program
def call_terminated_late(t: Tape) -> None:
    """What its handler cancelled is over."""
    endpoint(t)
    start(t)
    info = failure_pb2.CanceledFailureInfo()
    answer(t, take(t), failure=failure_pb2.Failure(message="no", canceled_failure_info=info))
    on(t, "Poll")
    on(t, "Terminate", reason="why", fails=None)
    on(t, "Poll")


@program
def call_retried(t: Tape) -> None:
    """A handler that is busy is asked again."""
    endpoint(t)
    start(t)
    refuse(t, take(t), "UNAVAILABLE")
    waiting: list[Any] = []

    def backs_off() -> bool:
        with t.muted():
            info = on(t, "Describe").info
        waiting.append(t.normaliser.message(info))
        return info.state == enums.PENDING_NEXUS_OPERATION_STATE_BACKING_OFF

    t.await_condition(backs_off, "the next attempt waits")
    t.note("waiting", waiting[-1])
    begun(t, take(t))
    on(t, "Poll", wait_stage=STARTED)
    describe(t)
    on(t, "Terminate")


@program
def call_cancelled(t: Tape) -> None:
    """The handler is asked once the operation started."""
    endpoint(t)
    start(t, nexus_header={"trace": "id"})
    on(t, "RequestCancel", reason="why", request_id="one")
    on(t, "RequestCancel", reason="why", request_id="one")
    on(t, "RequestCancel", reason="why", request_id="two", fails=True)
    begun(t, take(t))
    task = take(t)
    describe(t)
    response = nexus.Response(cancel_operation=nexus.CancelOperationResponse())
    request = api.RespondNexusTaskCompletedRequest(
        namespace=t.namespace, identity=IDENTITY, task_token=task.task_token, response=response
    )
    t.call("RespondNexusTaskCompleted", request)
    t.await_condition(lambda: is_asked(t), "the handler knows")
    describe(t)
    on(t, "Terminate")
    on(t, "RequestCancel", reason="why", request_id="one")
    describe(t)


def is_asked(t: Tape) -> bool:
    """Whether the handler took the request to cancel."""
    with t.muted():
        return on(t, "Describe").info.cancellation_info.state == 3


@program
def call_timeouts(t: Tape) -> None:
    """Nobody takes it, and the handler takes too long."""
    endpoint(t)
    start(t, schedule_to_close_timeout=seconds(3), schedule_to_start_timeout=seconds(50))
    on(t, "Poll")
    start(t, request_id="2", start_to_close_timeout=seconds(1))
    begun(t, take(t))
    on(t, "Poll")
    describe(t)


@program
def call_policies(t: Tape) -> None:
    """IDs that are taken, or were."""
    endpoint(t)
    first = start(t)
    start(t)
    start(t, request_id="two", fails=True)
    start(t, request_id="two", id_conflict_policy=2)
    answer(t, take(t), sync_success=nexus.StartOperationResponse.Sync(payload=payload("x")))
    on(t, "Poll")
    start(t)
    start(t, request_id="three", id_reuse_policy=2, fails=True)
    start(t, request_id="three", id_reuse_policy=3, fails=True)
    second = start(t, request_id="three")
    t.note("another", first != second)
    on(t, "Terminate")
    start(t, request_id="four", id_reuse_policy=3, fails=True)
    start(t, request_id="four", id_reuse_policy=2)
    on(t, "Terminate")


@program
def call_refused(t: Tape) -> None:
    """Starts that cannot be."""
    endpoint(t)
    start(t, operation_id="", fails=True)
    start(t, operation_id="x" * 1001, fails=True)
    start(t, endpoint=None, fails=True)
    start(t, endpoint="nowhere", fails=True)
    start(t, service=None, fails=True)
    start(t, service="x" * 1001, fails=True)
    start(t, operation=None, fails=True)
    start(t, operation="x" * 1001, fails=True)
    start(t, request_id="x" * 1001, fails=True)
    for timeout in ("schedule_to_close", "schedule_to_start", "start_to_close"):
        start(t, **{f"{timeout}_timeout": seconds(-1)}, fails=True)
    start(t, nexus_header={"Request-Timeout": "1s"}, fails=True)
    start(t, nexus_header={"trace": "x" * 9000}, fails=True)
    large = common.Payload(data=b"x" * (2 << 20))
    start(t, input=large, fails=True)
    attributes = common.SearchAttributes(indexed_fields={"Nowhere": payload("x")})
    start(t, search_attributes=attributes, fails=True)


@program
def call_unknown(t: Tape) -> None:
    """Calls on what is not there."""
    for method in ("Describe", "Poll", "RequestCancel", "Terminate", "Delete"):
        on(t, method, fails=True)
        on(t, method, operation_id="", fails=True)
        on(t, method, run_id="no uuid", fails=True)
    on(t, "Describe", long_poll_token=b"x", fails=True)
    on(t, "Poll", wait_stage=77, fails=True)
    on(t, "Terminate", reason="x" * 1001, fails=True)


@program
def call_watched(t: Tape) -> None:
    """A client that waits for changes."""
    endpoint(t)
    run_id = start(t)
    seen = on(t, "Describe", run_id=run_id)
    begun(t, take(t))
    on(t, "Poll", wait_stage=STARTED)
    seen = on(t, "Describe", run_id=run_id, long_poll_token=seen.long_poll_token)
    request = api.DescribeNexusOperationExecutionRequest(
        namespace=t.namespace,
        operation_id=t.workflow_id,
        run_id=run_id,
        long_poll_token=seen.long_poll_token,
        include_outcome=True,
    )
    t.call("DescribeNexusOperationExecution", request, timeout=4)
    waiting = t.stub.DescribeNexusOperationExecution.future(request, timeout=20)
    on(t, "Terminate", reason="why")
    t.note("watched", t.normaliser.message(waiting.result()))


@program
def call_deleted(t: Tape) -> None:
    """Nothing is left of one that was deleted, open or not."""
    endpoint(t)
    start(t)
    on(t, "Delete")
    t.await_condition(lambda: gone(t), "the operation is gone")
    start(t, request_id="second")
    on(t, "Terminate")
    on(t, "Delete")
    t.await_condition(lambda: gone(t), "the operation is gone")
    on(t, "Describe", fails=True)


def gone(t: Tape) -> bool:
    """Whether the program's operation is not there."""
    with t.muted():
        return on(t, "Describe", fails=None) is None


@program
def call_listed(t: Tape) -> None:
    """Lists and counts."""
    endpoint(t)
    field = payload(t.unique)
    attributes = common.SearchAttributes(indexed_fields={"EverspanKeyword": field})
    for number in range(3):
        name = {"operation_id": t.named(f"o{number}"), "request_id": f"{number}"}
        start(t, **name, search_attributes=attributes)
        if number:
            on(t, "Terminate", operation_id=t.named(f"o{number}"))
    own = f"EverspanKeyword = '{t.unique}'"
    queries = (
        own,
        f"{own} AND ExecutionStatus = 'Running'",
        f"{own} AND OperationId = '{t.named('o1')}'",
        f"{own} AND OperationId STARTS_WITH 'o' AND Service = 'shop' AND Operation = 'pay'",
        f"{own} AND Service = 'other'",
        f"Endpoint = '{t.named('endpoint')}'",
    )
    compare_lists(t, "NexusOperation", "Terminated", queries, "OperationId")
    on(t, "Terminate", operation_id=t.named("o0"))
