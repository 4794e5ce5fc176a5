"""Answers for activities: by token or by ID, from elsewhere, too large ones, and empty ones."""

from __future__ import annotations

import pytest
from temporalio.api.common.v1 import Payload, Payloads
from temporalio.api.failure.v1 import ApplicationFailureInfo, Failure
from temporalio.api.workflowservice.v1 import RespondActivityTaskFailedRequest
from temporalio.api.workflowservice.v1 import request_response_pb2 as api
from temporalio.client import Client
from temporalio.exceptions import ApplicationError, ServerError
from temporalio.service import RPCError, RPCStatusCode
from temporalio.workflow import ActivityCancellationType

from activities import TOKENS, CancelActivity, activity_error, start, worker
from helpers import await_event, events, kind
from support.polling import eventually
from support.rpcs import raises_status


async def test_asynchronous_completion_by_token(client: Client, name: str) -> None:
    """Completed by somebody who has the task token."""
    async with worker(client, name):
        handle = await start(client, name, "by_hand", [], start_to_close_timeout=20)
        await eventually(lambda: name in TOKENS, "the token")
        by_token = client.get_async_activity_handle(task_token=TOKENS[name])
        await by_token.heartbeat("nearly")
        await by_token.complete("by token")
        assert await handle.result() == "by token"
        with raises_status(RPCStatusCode.NOT_FOUND):
            await by_token.complete("again")


async def test_asynchronous_completion_by_id(client: Client, name: str) -> None:
    """Completed by somebody who knows workflow and activity ID."""
    async with worker(client, name):
        handle = await start(client, name, "by_hand", [], start_to_close_timeout=20)
        await eventually(lambda: name in TOKENS, "the start")
        by_id = client.get_async_activity_handle(
            workflow_id=name, run_id=handle.result_run_id, activity_id="the-activity"
        )
        await by_id.heartbeat("nearly")
        await by_id.complete("by id")
        assert await handle.result() == "by id"


async def test_asynchronous_failure_by_id(client: Client, name: str) -> None:
    """Failed by somebody who knows workflow and activity ID."""
    async with worker(client, name):
        handle = await start(client, name, "by_hand", [], start_to_close_timeout=20)
        await eventually(lambda: name in TOKENS, "the start")
        by_id = client.get_async_activity_handle(
            workflow_id=name, run_id=None, activity_id="the-activity"
        )
        await by_id.fail(ApplicationError("by id", type="E", non_retryable=True))
        error = await activity_error(handle)
    assert isinstance(error.cause, ApplicationError)
    assert (error.cause.message, error.cause.type) == ("by id", "E")


async def test_asynchronous_cancellation(client: Client, name: str) -> None:
    """A heartbeat by ID learns of the cancellation and reports it."""
    async with worker(client, name):
        handle = await client.start_workflow(
            CancelActivity.run,
            args=[
                "by_hand",
                [],
                int(ActivityCancellationType.WAIT_CANCELLATION_COMPLETED),
            ],
            id=name,
            task_queue=name,
        )
        await eventually(lambda: name in TOKENS, "the start")
        by_id = client.get_async_activity_handle(
            workflow_id=name, run_id=None, activity_id="the-activity"
        )
        await handle.signal(CancelActivity.cancel_it)
        await await_event(handle, "ACTIVITY_TASK_CANCEL_REQUESTED")

        async def told() -> bool:
            try:
                await by_id.heartbeat()
            except Exception as error:
                assert type(error).__name__ == "AsyncActivityCancelledError", error
                return True
            return False

        await eventually(told, "the cancellation on a heartbeat")
        await by_id.report_cancellation("cleaned up")
        assert await handle.result() == "CancelledError"


async def test_unknown_activity_by_id(client: Client, name: str) -> None:
    """By the ID of an activity that is not there: NOT_FOUND."""
    async with worker(client, name):
        handle = await start(client, name, "by_hand", [], start_to_close_timeout=20)
        await eventually(lambda: name in TOKENS, "the start")
        wrong = client.get_async_activity_handle(
            workflow_id=name, run_id=None, activity_id="another"
        )
        with raises_status(RPCStatusCode.NOT_FOUND):
            await wrong.complete("x")
        await handle.terminate()


OVER_THE_LIMIT = 2 * 1024 * 1024 + 1


@pytest.mark.parametrize("by_id", [False, True], ids=["by token", "by ID"])
@pytest.mark.parametrize(
    ("call", "field", "reason"),
    [
        ("RespondActivityTaskCompleted", "result", "Complete result exceeds size limit."),
        ("RespondActivityTaskFailed", "failure", "Failure exceeds size limit."),
        ("RespondActivityTaskCanceled", "details", "Cancel details exceed size limit."),
        ("RecordActivityTaskHeartbeat", "details", "Heartbeat details exceed size limit."),
    ],
    ids=["result", "failure", "cancel", "heartbeat"],
)
async def test_too_large_a_word_ends_the_activity(
    client: Client, name: str, call: str, field: str, reason: str, by_id: bool
) -> None:
    """The activity fails at once and for good, and its worker is not asked to try again."""
    large = Payload(metadata={"encoding": b"binary/plain"}, data=bytes(OVER_THE_LIMIT))
    values = {
        "failure": Failure(
            message="x" * OVER_THE_LIMIT, application_failure_info=ApplicationFailureInfo()
        )
    }
    async with worker(client, name):
        handle = await start(client, name, "by_hand", [], start_to_close_timeout=60, retry={})
        await eventually(lambda: handle.id in TOKENS, "the activity's start")
        request = getattr(api, f"{call}{'ById' if by_id else ''}Request")(namespace="default")
        getattr(request, field).CopyFrom(values.get(field, Payloads(payloads=[large])))
        if by_id:
            request.workflow_id, request.activity_id = handle.id, "the-activity"
        else:
            request.task_token = TOKENS[handle.id]
        method = "".join("_" + c.lower() if c.isupper() else c for c in call).strip("_")
        answer = await getattr(client.workflow_service, method + ("_by_id" if by_id else ""))(
            request
        )
        if call == "RecordActivityTaskHeartbeat":
            assert answer.cancel_requested
        error = await activity_error(handle)
    assert isinstance(error.cause, ServerError)
    assert error.cause.message.partition(" It has ")[0] == reason
    [closed] = [e for e in await events(handle) if kind(e) == "ACTIVITY_TASK_STARTED"]
    assert closed.activity_task_started_event_attributes.attempt == 1


async def test_a_failure_that_says_nothing_is_refused(client: Client, name: str) -> None:
    """And the activity waits on."""
    async with worker(client, name):
        handle = await start(client, name, "by_hand", [], start_to_close_timeout=60)
        await eventually(lambda: handle.id in TOKENS, "the activity's start")
        with pytest.raises(RPCError, match="must have ApplicationFailureInfo") as error:
            await client.workflow_service.respond_activity_task_failed(
                RespondActivityTaskFailedRequest(
                    task_token=TOKENS[handle.id], failure=Failure(message="why?")
                )
            )
        assert error.value.status == RPCStatusCode.INVALID_ARGUMENT
        by_token = client.get_async_activity_handle(task_token=TOKENS[handle.id])
        await by_token.complete("done")
        assert await handle.result() == "done"
