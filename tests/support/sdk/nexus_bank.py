"""A Nexus service with its handler, its callers and an endpoint."""

from __future__ import annotations

import uuid
from datetime import timedelta
from typing import Any

import nexusrpc
import nexusrpc.handler
from temporalio import nexus, workflow
from temporalio.api.nexus.v1 import (
    EndpointSpec,
    EndpointTarget,
)
from temporalio.api.operatorservice.v1 import (
    CreateNexusEndpointRequest,
)
from temporalio.client import Client, WorkflowHandle
from temporalio.common import WorkflowIDConflictPolicy
from temporalio.exceptions import (
    ApplicationError,
)
from temporalio.worker import Worker

from helpers import working


@nexusrpc.service
class Bank:
    """What a team offers."""

    rate: nexusrpc.Operation[str, str]
    transfer: nexusrpc.Operation[str, str]


@workflow.defn
class Transfer:
    """What the team's operation begins."""

    def __init__(self) -> None:
        self.is_approved = False

    @workflow.run
    async def run(self, what: str) -> str:
        if what.endswith("fails"):
            raise ApplicationError("no funds", type="Funds")
        if what == "again" and workflow.info().continued_run_id is None:
            workflow.continue_as_new(what)
        if what.startswith("waits"):
            await workflow.wait_condition(lambda: self.is_approved)
        return f"sent {what}"

    @workflow.signal
    def approve(self) -> None:
        self.is_approved = True


@nexusrpc.handler.service_handler(service=Bank)
class BankHandler:
    """The team's workers."""

    def __init__(self) -> None:
        self.calls = 0

    @nexusrpc.handler.sync_operation
    async def rate(self, _: nexusrpc.handler.StartOperationContext, what: str) -> str:
        self.calls += 1
        if what == "fails":
            raise nexusrpc.OperationError("no rate", state=nexusrpc.OperationErrorState.FAILED)
        if what == "canceled":
            raise nexusrpc.OperationError("not now", state=nexusrpc.OperationErrorState.CANCELED)
        if what == "refused":
            raise nexusrpc.HandlerError("what?", type=nexusrpc.HandlerErrorType.BAD_REQUEST)
        if what == "later" and self.calls < 3:
            raise nexusrpc.HandlerError("busy", type=nexusrpc.HandlerErrorType.UNAVAILABLE)
        return f"{what} is 1.1"

    @nexus.workflow_run_operation
    async def transfer(
        self, ctx: nexus.WorkflowRunOperationContext, what: str
    ) -> nexus.WorkflowHandle[str]:
        return await ctx.start_workflow(
            Transfer.run,
            what,
            id=f"transfer-{what}",
            id_conflict_policy=WorkflowIDConflictPolicy.USE_EXISTING,
            cron_schedule="@every 1s" if what.startswith("each second") else "",
        )


@workflow.defn
class Customer:
    """Calls an operation of an endpoint."""

    @workflow.run
    async def run(self, endpoint: str, operation: str, what: str, how: str) -> str:
        bank = workflow.create_nexus_client(service=Bank, endpoint=endpoint)
        called = getattr(Bank, operation)
        timeout = timedelta(seconds=1) if how == "in a second" else None
        handle = await bank.start_operation(called, what, schedule_to_close_timeout=timeout)
        if how == "cancels":
            handle.cancel()
        return await handle


@workflow.defn
class Doubter:
    """Begins two transfers, and wants neither once somebody says so."""

    def __init__(self) -> None:
        self.doubts = False

    @workflow.run
    async def run(self, endpoint: str, what: str) -> list[str]:
        bank = workflow.create_nexus_client(service=Bank, endpoint=endpoint)
        transfers = [await bank.start_operation(Bank.transfer, f"{what}-{n}") for n in range(2)]
        await workflow.wait_condition(lambda: self.doubts)
        for transfer in transfers:
            transfer.cancel()
        return [await transfer for transfer in transfers]

    @workflow.signal
    def doubt(self) -> None:
        self.doubts = True


class Place:
    """An endpoint, its workers' namespace and queue, and those who call it."""

    def __init__(self, client: Client, name: str) -> None:
        self.client = client
        self.name = name
        self.endpoint = f"bank-{uuid.uuid4().hex[:10]}"
        self.queue = f"{name}-bank"
        self.handler = BankHandler()

    def target(self, **changes: str) -> EndpointSpec:
        worker = {"namespace": self.client.namespace, "task_queue": self.queue} | changes
        target = EndpointTarget(worker=EndpointTarget.Worker(**worker))
        return EndpointSpec(name=self.endpoint, target=target)

    async def create(self, **changes: str) -> Any:
        request = CreateNexusEndpointRequest(spec=self.target(**changes))
        return (await self.client.operator_service.create_nexus_endpoint(request)).endpoint

    def customers(self) -> Worker:
        return working(self.client, self.name, [Customer, Doubter])

    def bank(self, client: Client | None = None) -> Worker:
        return working(
            client or self.client, self.queue, [Transfer], nexus_service_handlers=[self.handler]
        )

    async def call(self, operation: str, what: str, how: str = "") -> WorkflowHandle[Customer, str]:
        return await self.client.start_workflow(
            Customer.run,
            args=[self.endpoint, operation, what, how],
            id=f"{self.name}-{uuid.uuid4().hex[:6]}",
            task_queue=self.name,
            execution_timeout=timedelta(seconds=60),
        )
