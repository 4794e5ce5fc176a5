"""Creates entries for each paginated RPC, and reads all pages."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any

from temporalio.api.enums.v1 import IndexedValueType
from temporalio.api.operatorservice.v1 import request_response_pb2 as operator
from temporalio.api.workflowservice.v1 import request_response_pb2 as api
from temporalio.client import Client

from support import harness
from support.polling import eventually

MESSAGES = {"workflowservice": api, "operatorservice": operator}
TABLE = (harness.ROOT / "crates/vocabulary/types/src/rpc/table.rs").read_text()
SERVICES = dict(re.findall(r"^ +(\w+): +(\w+service), +(?:Works|Forwarded),", TABLE, re.M))
# Entries that no filter wants. They are newer than the two that it wants.
OTHERS = 40
WORDS = " ".join(f"w{n}" for n in range(400))


def request_of(method: str) -> Any:
    return getattr(MESSAGES[SERVICES[method]], f"{method}Request")


@dataclass
class Tenant:
    """A namespace of a test's own, driven by bare calls."""

    client: Client

    @classmethod
    async def new(cls, server: harness.Server, name: str) -> Tenant:
        tenant = cls(await Client.connect(server.address, namespace=name))
        await tenant.call(
            "RegisterNamespace", workflow_execution_retention_period={"seconds": 9999}
        )
        text = IndexedValueType.INDEXED_VALUE_TYPE_TEXT
        await tenant.call("AddSearchAttributes", search_attributes={"Note": text})
        await create_endpoint(tenant, "target", False)
        return tenant

    async def call(self, method: str, seconds: float = 60, **fields: Any) -> Any:
        message = request_of(method)
        if "namespace" in message.DESCRIPTOR.fields_by_name:
            fields.setdefault("namespace", self.client.namespace)
        service = getattr(self.client, SERVICES[method].replace("service", "_service"))
        ask = getattr(service, re.sub("(?<=.)([A-Z])", r"_\1", method).lower())
        return await ask(message(**fields), retry=True, timeout=timedelta(seconds=seconds))


def note(is_wanted: bool) -> dict[str, Any]:
    text = "wanted" if is_wanted else WORDS
    value = {"metadata": {"encoding": b"json/plain"}, "data": f'"{text}"'.encode()}
    return {"search_attributes": {"indexed_fields": {"Note": value}}}


def workflow(name: str, kind: str = "Any") -> dict[str, Any]:
    return {"workflow_id": name, "workflow_type": {"name": kind}, "task_queue": {"name": "q"}}


async def start(t: Tenant, name: str, is_wanted: bool) -> None:
    fields = workflow(name, "Wanted" if is_wanted else "Other") | note(is_wanted)
    await t.call("StartWorkflowExecution", **fields)


async def close(t: Tenant, name: str, is_wanted: bool) -> None:
    await start(t, name, is_wanted)
    await t.client.get_workflow_handle(name).terminate()


async def create_schedule(t: Tenant, name: str, is_wanted: bool) -> None:
    fields = {"schedule": {"action": {"start_workflow": workflow(name)}}} | note(is_wanted)
    await t.call("CreateSchedule", schedule_id=name, request_id=name, **fields)


async def start_activity(t: Tenant, name: str, is_wanted: bool) -> None:
    fields = {"activity_type": {"name": "A"}, "task_queue": {"name": "q"}} | note(is_wanted)
    timeout = {"start_to_close_timeout": {"seconds": 60}}
    await t.call("StartActivityExecution", activity_id=name, request_id=name, **timeout, **fields)


async def start_operation(t: Tenant, name: str, is_wanted: bool) -> None:
    target = {"endpoint": f"{t.client.namespace}-target", "service": "S", "operation": "O"}
    fields = {"operation_id": name, "request_id": name} | target | note(is_wanted)
    await t.call("StartNexusOperationExecution", **fields)


async def create_endpoint(t: Tenant, name: str, _: bool) -> None:
    target = {"worker": {"namespace": t.client.namespace, "task_queue": "q"}}
    spec = {"name": f"{t.client.namespace}-{name}", "target": target}
    await t.call("CreateNexusEndpoint", spec=spec)


async def heartbeat(t: Tenant, name: str, is_wanted: bool) -> None:
    # Workers are listed by their keys.
    worker = {"worker_instance_key": name, "task_queue": "wanted" if is_wanted else "other"}
    await t.call("RecordWorkerHeartbeat", worker_heartbeat=[worker])


async def register(t: Tenant, name: str, is_wanted: bool) -> None:
    kept = {"workflow_execution_retention_period": {"seconds": 9999}}
    await t.call("RegisterNamespace", namespace=name, **kept)
    if not is_wanted:
        await t.call("DeleteNamespace", namespace=name)


async def start_batch(t: Tenant, name: str, _: bool) -> None:
    fields = {"visibility_query": "WorkflowId = 'none'", "termination_operation": {}}
    await t.call("StartBatchOperation", job_id=name, reason="a test", **fields)

    async def has_ended() -> bool:
        return (await t.call("DescribeBatchOperation", job_id=name)).HasField("close_time")

    # Its place in the list changes then.
    await eventually(has_ended, "the end of the batch operation")


async def create_deployment(t: Tenant, name: str, _: bool) -> None:
    await t.call("CreateWorkerDeployment", deployment_name=name)


async def create_rule(t: Tenant, name: str, _: bool) -> None:
    trigger = {"activity_start": {"predicate": "ActivityType = 'none'"}}
    await t.call(
        "CreateWorkflowRule", spec={"id": name, "actions": [{"activity_pause": {}}]} | trigger
    )


async def signal(t: Tenant, name: str, _: bool) -> None:
    await t.call("SignalWithStartWorkflowExecution", signal_name=name, **workflow("long"))


@dataclass
class Case:
    """`make` adds an entry, which the filter in `fields` wants or not."""

    make: Callable[[Tenant, str, bool], Awaitable[None]]
    entries: str
    fields: dict[str, Any] = field(default_factory=dict)
    others: int = OTHERS
    # The list takes a filter on search attributes.
    searches: bool = False


BY_TYPE = {"type_filter": {"name": "Wanted"}}
HISTORY = Case(signal, "history.events", {"execution": {"workflow_id": "long"}}, others=0)
CASES = {
    "ListWorkflowExecutions": Case(start, "executions", searches=True),
    "ScanWorkflowExecutions": Case(close, "executions", searches=True),
    "ListSchedules": Case(create_schedule, "schedules", searches=True),
    "ListActivityExecutions": Case(start_activity, "executions", searches=True),
    "ListNexusOperationExecutions": Case(start_operation, "operations", searches=True),
    "ListOpenWorkflowExecutions": Case(start, "executions", BY_TYPE),
    "ListClosedWorkflowExecutions": Case(close, "executions", BY_TYPE),
    "ListWorkers": Case(heartbeat, "workers", {"query": "TaskQueue = 'wanted'"}),
    "ListNamespaces": Case(register, "namespaces", others=3),
    "ListBatchOperations": Case(start_batch, "operation_info", others=0),
    "ListWorkerDeployments": Case(create_deployment, "worker_deployments", others=0),
    "ListWorkflowRules": Case(create_rule, "rules", others=0),
    "ListNexusEndpoints": Case(create_endpoint, "endpoints", others=0),
    "GetWorkflowExecutionHistory": HISTORY,
    "GetWorkflowExecutionHistoryReverse": HISTORY,
}


async def read(tenant: Tenant, method: str, **fields: Any) -> list[str]:
    """The wanted entries of all pages, of which none may be empty and have a token."""
    sizes = {"page_size", "maximum_page_size"} & set(request_of(method).DESCRIPTOR.fields_by_name)
    found, token = [], b""
    while True:
        page = await tenant.call(method, next_page_token=token, **dict.fromkeys(sizes, 1), **fields)
        entries, token = page, page.next_page_token
        for part in CASES[method].entries.split("."):
            entries = getattr(entries, part)
        assert entries or not token, f"an empty page with a token, after {found}"
        found += [name for entry in entries for name in set(re.findall(r"wanted-\d", str(entry)))]
        if not token:
            return sorted(found)
