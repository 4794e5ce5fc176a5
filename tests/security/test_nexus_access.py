"""Nexus between namespaces: who starts an operation needs a role where its workers are."""

from __future__ import annotations

import asyncio
import json
import urllib.error
import urllib.request
import uuid
from contextlib import asynccontextmanager
from datetime import timedelta
from typing import Any, AsyncIterator

import nexusrpc
import nexusrpc.handler
import pytest
from guarded import ADMIN_KEY, Guarded, metadata
from temporalio import workflow
from temporalio.api.command.v1 import Command
from temporalio.api.enums.v1 import CommandType, EventType
from temporalio.api.workflowservice.v1 import (
    PollWorkflowTaskQueueRequest,
    RespondWorkflowTaskCompletedRequest,
)
from temporalio.client import Client
from temporalio.service import RPCError
from temporalio.worker import Worker

from helpers import working
from support.log_files import complete_lines
from support.polling import until
from support.rpcs import create_worker_endpoint

pytestmark = pytest.mark.everspan


@nexusrpc.service
class Shop:
    """What the team of the namespace `orders` offers."""

    price: nexusrpc.Operation[str, str]


@nexusrpc.handler.service_handler(service=Shop)
class ShopHandler:
    """Its workers."""

    @nexusrpc.handler.sync_operation
    async def price(self, _: nexusrpc.handler.StartOperationContext, what: str) -> str:
        return f"{what} costs 5"


@workflow.defn
class Customer:
    """Of the namespace `payments`."""

    @workflow.run
    async def run(self, endpoint: str, what: str) -> str:
        shop = workflow.create_nexus_client(service=Shop, endpoint=endpoint)
        return await shop.execute_operation(Shop.price, what)


@asynccontextmanager
async def shop(guarded: Guarded, queue: str) -> AsyncIterator[tuple[str, str]]:
    """The shop with its workers, who may only work; the name of its endpoint, and the ID."""
    admin = await guarded.connect(ADMIN_KEY)
    name = f"shop-{queue}"
    created = await create_worker_endpoint(admin, name, queue, namespace="orders")
    key = guarded.create_key("worker", "--namespace", "orders")
    client = await guarded.connect(key, "orders")
    async with Worker(client, task_queue=queue, nexus_service_handlers=[ShopHandler()]):
        yield name, created.endpoint.id


def customers(client: Client, queue: str) -> Worker:
    """Workers of those who buy."""
    return working(client, queue, [Customer])


def lines(guarded: Guarded, rpc: str) -> list[dict[str, Any]]:
    """Lines of the audit log about an RPC."""
    all_lines = map(json.loads, complete_lines(guarded.audit))
    return [line for line in all_lines if line["rpc"] == rpc]


async def test_workflows_call_what_their_workers_may(guarded: Guarded) -> None:
    """A worker's credentials count. Without the role its workflow does not go on, and goes on once
    a worker comes that has it. Its history says why."""
    queue = f"q-{uuid.uuid4().hex}"
    starter = await guarded.connect(guarded.provider.token("payments:write"))
    poor = await guarded.connect(
        guarded.provider.token("payments:worker", "orders:worker", "orders:read", sub="poor")
    )
    rich = await guarded.connect(guarded.provider.token("payments:worker", "orders:write"))

    def is_denied() -> bool:
        found = lines(guarded, "RespondWorkflowTaskCompleted")
        return [line["outcome"] for line in found if line["caller"] == "poor"] != []

    async with shop(guarded, queue) as (endpoint, _):
        handle = await starter.start_workflow(
            Customer.run,
            args=[endpoint, "tea"],
            id=queue,
            task_queue=queue,
            task_timeout=timedelta(seconds=1),
        )
        async with customers(poor, queue):
            await asyncio.to_thread(until, is_denied, guarded.server.tail)
        events = [event async for event in handle.fetch_history_events()]
        kinds = [event.event_type for event in events]
        assert EventType.EVENT_TYPE_NEXUS_OPERATION_SCHEDULED not in kinds
        failed = next(e for e in events if e.HasField("workflow_task_failed_event_attributes"))
        why = failed.workflow_task_failed_event_attributes.failure.message
        assert "orders" in why and "write" in why
        async with customers(rich, queue):
            assert await asyncio.wait_for(handle.result(), 60) == "tea costs 5"
    for line in lines(guarded, "RespondWorkflowTaskCompleted"):
        assert (line["outcome"], line["namespace"]) == ("PERMISSION_DENIED", "payments")


async def test_pages_that_ask_for_too_much_are_in_the_audit_log(guarded: Guarded) -> None:
    """The task fails with the last page, which itself asks for nothing."""
    queue = f"q-{uuid.uuid4().hex}"
    starter = await guarded.connect(guarded.provider.token("payments:write"))
    worker = await guarded.connect(guarded.provider.token("payments:worker", sub="paged"))
    async with shop(guarded, queue) as (endpoint, _):
        handle = await starter.start_workflow("Paged", id=queue, task_queue=queue)
        poll = PollWorkflowTaskQueueRequest(namespace="payments", task_queue={"name": queue})
        task = await worker.workflow_service.poll_workflow_task_queue(poll)
        calls = Command(command_type=CommandType.COMMAND_TYPE_SCHEDULE_NEXUS_OPERATION)
        attributes = calls.schedule_nexus_operation_command_attributes
        attributes.endpoint, attributes.service, attributes.operation = endpoint, "Shop", "price"
        answer = {"namespace": "payments", "task_token": task.task_token}
        first = RespondWorkflowTaskCompletedRequest(
            **answer, commands=[calls], intermediate_page=True
        )
        await worker.workflow_service.respond_workflow_task_completed(first)
        last = RespondWorkflowTaskCompletedRequest(**answer, page_number=1)
        with pytest.raises(RPCError):
            await worker.workflow_service.respond_workflow_task_completed(last)
        events = [event async for event in handle.fetch_history_events()]
        await handle.terminate()
    assert any(event.HasField("workflow_task_failed_event_attributes") for event in events)
    found = lines(guarded, "RespondWorkflowTaskCompleted")
    [line] = [line for line in found if line["caller"] == "paged"]
    assert (line["outcome"], line["execution"]) == ("PERMISSION_DENIED", queue)


def post(guarded: Guarded, path: str, credentials: str | None) -> tuple[int, bytes]:
    """Calls the operation over HTTP."""
    url = f"http://{guarded.server.http}{path}/Shop/price"
    header = {"content-type": "application/json", **dict(metadata(credentials))}
    request = urllib.request.Request(url, data=b'"tea"', headers=header, method="POST")
    try:
        with urllib.request.urlopen(request, timeout=60) as answer:
            return answer.status, answer.read()
    except urllib.error.HTTPError as error:
        return error.code, error.read()


async def test_calls_from_outside_need_the_role_and_are_in_the_audit_log(guarded: Guarded) -> None:
    """By the endpoint and by the task queue, and completions by their token."""
    queue = f"q-{uuid.uuid4().hex}"
    writes = guarded.provider.token("orders:write", sub="eve")
    elsewhere = guarded.provider.token("payments:admin", "orders:worker", sub="eve")
    async with shop(guarded, queue) as (_, endpoint):
        by_queue = f"/namespaces/orders/task-queues/{queue}/nexus-services"
        for path in (f"/nexus/endpoints/{endpoint}/services", by_queue):
            for credentials, status in ((writes, 200), (elsewhere, 403), (None, 403)):
                found, body = await asyncio.to_thread(post, guarded, path, credentials)
                assert found == status, body
                assert (b"tea costs 5" in body) == (status == 200)
    assert (await asyncio.to_thread(post, guarded, "/nexus/callback?", None))[0] == 400

    def told() -> list[list[tuple[str, ...]]]:
        names = ("DispatchByEndpoint", "DispatchByNamespaceAndTaskQueue", "CompleteNexusOperation")
        wanted = ("caller", "namespace", "operation", "outcome")
        return [
            [tuple(line.get(key, "") for key in wanted) for line in lines(guarded, name)]
            for name in names
        ]

    by_endpoint = [
        ("eve", "orders", "Shop/price", "OK"),
        ("eve", "orders", "Shop/price", "PERMISSION_DENIED"),
        # Strangers are not told which endpoints there are.
        ("", "", "Shop/price", "PERMISSION_DENIED"),
    ]
    by_task_queue = by_endpoint[:2] + [("", "orders", "Shop/price", "PERMISSION_DENIED")]
    completions = [("", "", "", "INVALID_ARGUMENT")]
    expected = [by_endpoint, by_task_queue, completions]
    await asyncio.to_thread(until, lambda: told() == expected, lambda: str(told()))
    assert "tea" not in guarded.audit.read_text()
