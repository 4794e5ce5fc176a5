"""Every way in which a client gets a token, and every call that takes one back."""

from __future__ import annotations

import asyncio
import contextlib
import re
import uuid
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any, Awaitable, Callable

from raw_worker import command
from temporalio.api.operatorservice.v1 import CreateNexusEndpointRequest
from temporalio.api.workflowservice.v1 import request_response_pb2 as api
from temporalio.client import Client
from temporalio.service import RPCError, RPCStatusCode

from outside import post

DAYS_30 = {"seconds": 30 * 24 * 3600}
# Marks a task that only makes a worker drop its cached run. SDKs fail it.
EVICTION_EVENT_ID = 1_000_000_000


@dataclass
class Subject:
    """A workflow, with an activity and a Nexus operation of the same name, and bare calls."""

    client: Client
    http: str
    name: str
    queries: list[asyncio.Task[Any]] = field(default_factory=list)

    async def call(self, rpc: str, seconds: float = 60, **fields: Any) -> Any:
        request = getattr(api, f"{rpc}Request")(namespace="default", **fields)
        ask = getattr(self.client.workflow_service, re.sub(r"\B([A-Z])", r"_\1", rpc).lower())
        return await ask(request, retry=True, timeout=timedelta(seconds=seconds))

    @property
    def execution(self) -> dict[str, str]:
        return {"workflow_id": self.name}

    @property
    def queue(self) -> dict[str, str]:
        return {"name": self.name}

    async def poll(self, kind: str) -> Any:
        task = await self.call(f"Poll{kind}TaskQueue", task_queue=self.queue)
        assert task.task_token, f"no task for {self.name}"
        if kind == "Workflow" and task.started_event_id == EVICTION_EVENT_ID:
            await self.call("RespondWorkflowTaskFailed", task_token=task.task_token)
            return await self.poll(kind)
        return task

    async def complete(self, token: bytes, *commands: Any, **fields: Any) -> Any:
        rpc = "RespondWorkflowTaskCompleted"
        return await self.call(rpc, task_token=token, commands=commands, **fields)

    async def signal(self) -> None:
        word = uuid.uuid4().hex
        rpc = "SignalWorkflowExecution"
        await self.call(rpc, workflow_execution=self.execution, signal_name=word, request_id=word)


# What is there before the backup.


async def idle_workflow(s: Subject) -> None:
    await s.call(
        "StartWorkflowExecution",
        workflow_id=s.name,
        request_id=s.name,
        workflow_type={"name": "Account"},
        task_queue=s.queue,
        workflow_task_timeout={"seconds": 120},
    )
    await s.complete((await s.poll("Workflow")).task_token)


async def endpoint(s: Subject) -> None:
    target = {"worker": {"namespace": "default", "task_queue": s.name}}
    request = CreateNexusEndpointRequest(spec={"name": s.name, "target": target})
    await s.client.operator_service.create_nexus_endpoint(request)


async def idle_caller(s: Subject) -> None:
    await endpoint(s)
    await idle_workflow(s)


async def waiting_activity(s: Subject) -> None:
    await s.call("StartActivityExecution", request_id=s.name, **activity(s))


async def waiting_operation(s: Subject) -> None:
    await endpoint(s)
    rpc = "StartNexusOperationExecution"
    await s.call(rpc, operation_id=s.name, request_id=s.name, **operation(s))


def activity(s: Subject) -> dict[str, Any]:
    kind = {"activity_id": s.name, "activity_type": {"name": "approve"}}
    return {**kind, "task_queue": s.queue, "start_to_close_timeout": DAYS_30}


def operation(s: Subject) -> dict[str, Any]:
    return {"endpoint": s.name, "service": "bank", "operation": "pay"}


# How a client gets a token.


async def polled_task(s: Subject) -> bytes:
    await s.signal()
    return (await s.poll("Workflow")).task_token


async def returned_task(s: Subject) -> bytes:
    wishes = {"force_create_new_workflow_task": True, "return_new_workflow_task": True}
    return (await s.complete(await polled_task(s), **wishes)).workflow_task.task_token


async def query_task(s: Subject) -> bytes:
    async def ask() -> None:
        with contextlib.suppress(RPCError):
            await s.call("QueryWorkflow", execution=s.execution, query={"query_type": "balance"})

    s.queries.append(asyncio.create_task(ask()))
    return (await s.poll("Workflow")).task_token


async def activity_of_workflow(s: Subject, is_eager: bool) -> bytes:
    """Its workflow asks to cancel it, so that it may end in any way."""
    schedule = command("schedule_activity_task", request_eager_execution=is_eager, **activity(s))
    done = await s.complete(await polled_task(s), schedule)
    task = done.activity_tasks[0] if is_eager else await s.poll("Activity")
    described = await s.call("DescribeWorkflowExecution", execution=s.execution)
    scheduled = described.workflow_execution_info.history_length
    cancel = command("request_cancel_activity_task", scheduled_event_id=scheduled)
    await s.complete(await polled_task(s), cancel)
    return task.task_token


async def polled_activity(s: Subject) -> bytes:
    return await activity_of_workflow(s, is_eager=False)


async def eager_activity(s: Subject) -> bytes:
    return await activity_of_workflow(s, is_eager=True)


async def standalone_activity(s: Subject) -> bytes:
    task = await s.poll("Activity")
    await s.call("RequestCancelActivityExecution", activity_id=s.name, request_id="cancel")
    return task.task_token


async def nexus_task(s: Subject, workflow_task: bytes) -> Any:
    await s.complete(workflow_task, command("schedule_nexus_operation", **operation(s)))
    return await s.poll("Nexus")


async def operation_of_workflow(s: Subject) -> bytes:
    return (await nexus_task(s, await polled_task(s))).task_token


async def standalone_operation(s: Subject) -> bytes:
    return (await s.poll("Nexus")).task_token


async def callback(s: Subject, workflow_task: bytes) -> bytes:
    task = await nexus_task(s, workflow_task)
    began = {"start_operation": {"async_success": {"operation_token": "began"}}}
    await s.call("RespondNexusTaskCompleted", task_token=task.task_token, response=began)
    [token] = task.request.start_operation.callback_header.values()
    return token.encode()


async def callback_of_polled_task(s: Subject) -> bytes:
    return await callback(s, await polled_task(s))


async def callback_of_returned_task(s: Subject) -> bytes:
    return await callback(s, await returned_task(s))


def first_page(rpc: str, **fields: Any) -> Callable[[Subject], Awaitable[bytes]]:
    async def page(s: Subject) -> bytes:
        await s.signal()
        return (await s.call(rpc, execution=s.execution, **fields)).next_page_token

    return page


def description(rpc: str, id_field: str, queue: str) -> Callable[[Subject], Awaitable[bytes]]:
    async def describe(s: Subject) -> bytes:
        await s.poll(queue)
        return (await s.call(rpc, **{id_field: s.name})).long_poll_token

    return describe


# How a client hands a token back. Each says whether the server takes it for one of the present.


def answer(rpc: str, **fields: Any) -> Callable[[Subject, bytes], Awaitable[bool]]:
    async def is_taken(s: Subject, token: bytes) -> bool:
        try:
            await s.call(rpc, task_token=token, **fields)
        except RPCError as error:
            assert error.status == RPCStatusCode.NOT_FOUND, error
            return False
        return True

    return is_taken


async def complete_operation(s: Subject, token: bytes) -> bool:
    header = {
        "temporal-callback-token": token.decode(),
        "nexus-operation-state": "succeeded",
        "content-type": "application/json",
    }
    done = await asyncio.to_thread(post, f"http://{s.http}/nexus/callback", b"5", header)
    assert done.status in (200, 404), done
    return done.status == 200


def next_page(rpc: str, **fields: Any) -> Callable[[Subject, bytes], Awaitable[bool]]:
    async def is_taken(s: Subject, token: bytes) -> bool:
        await s.signal()
        try:
            page = await s.call(rpc, execution=s.execution, next_page_token=token, **fields)
        except RPCError as error:
            assert error.status == RPCStatusCode.INVALID_ARGUMENT, error
            assert "from its first page" in error.message
            return False
        assert page.history.events
        return True

    return is_taken


def long_poll(rpc: str, id_field: str) -> Callable[[Subject, bytes], Awaitable[bool]]:
    async def is_taken(s: Subject, token: bytes) -> bool:
        """A client that knows the present waits in vain. Any other gets a description."""
        now = await s.call(rpc, **{id_field: s.name})
        asked = {id_field: s.name, "run_id": now.run_id, "long_poll_token": token}
        return not (await s.call(rpc, seconds=3, **asked)).HasField("info")

    return is_taken
