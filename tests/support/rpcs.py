"""Requests that many tests send, and the check of a refusal."""

from __future__ import annotations

import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
import temporalio.api.operatorservice.v1 as operator
import temporalio.api.workflowservice.v1 as api
from temporalio.api.nexus.v1 import EndpointSpec, EndpointTarget
from temporalio.client import Client
from temporalio.service import RPCError, RPCStatusCode


@contextmanager
def raises_status(
    status: RPCStatusCode, match: str | None = None
) -> Iterator[pytest.ExceptionInfo[RPCError]]:
    """Like `pytest.raises`, for a call of the SDK that must fail with this status."""
    with pytest.raises(RPCError, match=match) as caught:
        yield caught
    assert caught.value.status == status, f"{caught.value.status.name}: {caught.value}"


def _with_defaults(fields: dict[str, Any]) -> dict[str, Any]:
    return {"namespace": "default", "request_id": str(uuid.uuid4()), **fields}


def start_request(
    workflow_id: str, workflow_type: str, queue: str, **fields: Any
) -> api.StartWorkflowExecutionRequest:
    """A start in `default` with a new request ID, unless the fields name others."""
    request = api.StartWorkflowExecutionRequest(workflow_id=workflow_id, **_with_defaults(fields))
    request.workflow_type.name = workflow_type
    request.task_queue.name = queue
    return request


def reset_request(
    workflow_id: str, event_id: int, **fields: Any
) -> api.ResetWorkflowExecutionRequest:
    """A reset of the latest run, with the same defaults as `start_request`."""
    request = api.ResetWorkflowExecutionRequest(**_with_defaults(fields))
    request.workflow_execution.workflow_id = workflow_id
    request.workflow_task_finish_event_id = event_id
    return request


# The header by which a shorter retention reaches closed runs at once.
CONFIRMED_RETENTION = {"supported-features": "everspan-confirmed-retention"}


async def register_namespace(
    client: Client, name: str, retention_seconds: int = 86_400, **fields: Any
) -> None:
    """Registers a namespace, without retries."""
    request = api.RegisterNamespaceRequest(namespace=name, **fields)
    request.workflow_execution_retention_period.FromSeconds(retention_seconds)
    await client.workflow_service.register_namespace(request)


async def create_worker_endpoint(
    client: Client, name: str, queue: str, namespace: str = "default"
) -> operator.CreateNexusEndpointResponse:
    """Creates a Nexus endpoint whose target is a task queue."""
    worker = EndpointTarget.Worker(namespace=namespace, task_queue=queue)
    spec = EndpointSpec(name=name, target=EndpointTarget(worker=worker))
    request = operator.CreateNexusEndpointRequest(spec=spec)
    return await client.operator_service.create_nexus_endpoint(request)
