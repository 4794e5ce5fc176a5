"""Legacy features and extreme values get an answer that is true, and leave the server readable."""

from __future__ import annotations

import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc
import pytest
import requests

from support.harness import Process, process
from support.newer_api import Api

pytestmark = pytest.mark.everspan

DAY = {"seconds": 86_400}


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    own = process(tmp_path_factory.mktemp("unusual"))
    own.environment = {
        "EVERSPAN_NEXUS_PUBLIC_URL": f"http://{own.http}",
        "EVERSPAN_NEXUS_USE_SYSTEM_CALLBACK_URL": "false",
    }
    with own:
        yield own


@pytest.fixture
def api(node: Process) -> Api:
    own = Api(node.address, uuid.uuid4().hex)
    own.call("RegisterNamespace", workflow_execution_retention_period=DAY)
    return own


def test_a_retention_that_clients_cannot_decode_is_rejected(api: Api) -> None:
    huge = {"seconds": 10**15}
    for refusal in (
        api.refusal(
            "RegisterNamespace", namespace="huge", workflow_execution_retention_period=huge
        ),
        api.refusal("UpdateNamespace", config={"workflow_execution_retention_ttl": huge}),
    ):
        assert refusal.startswith("INVALID_ARGUMENT") and "10,000 years" in refusal
    century = {"seconds": 36_500 * 86_400}
    api.call("UpdateNamespace", config={"workflow_execution_retention_ttl": century})
    assert api.call("DescribeNamespace").config.workflow_execution_retention_ttl.ToJsonString()


def test_bad_binaries_are_not_dropped_silently(api: Api) -> None:
    bad = {"bad_binaries": {"binaries": {"abc": {"reason": "a bug"}}}}
    assert api.refusal("UpdateNamespace", config=bad).startswith("UNIMPLEMENTED: bad binaries")
    # Temporal's CLI sends the configuration back, with an empty list.
    api.call(
        "UpdateNamespace", config={"bad_binaries": {}, "workflow_execution_retention_ttl": DAY}
    )


def test_a_deep_continued_failure_leaves_the_history_readable(api: Api) -> None:
    failure: dict[str, Any] = {"message": "root"}
    for level in range(97):
        failure = {"message": str(level), "cause": failure}
    api.start("deep", continued_failure=failure)
    started = api.events("deep")[0].workflow_execution_started_event_attributes
    assert started.continued_failure.message == "96"
    assert api.poll("Workflow", "deep").history.events


@pytest.mark.parametrize("kind", ["Workflow", "Activity", "Nexus"])
def test_a_poll_with_legacy_versioning_is_rejected_and_takes_no_task(api: Api, kind: str) -> None:
    api.start("builds")
    legacy = {"build_id": "2.0", "use_versioning": True}
    with pytest.raises(grpc.RpcError, match="INVALID_ARGUMENT(?s:.*)Use a worker deployment"):
        api.poll(kind, "builds", worker_version_capabilities=legacy)
    assert api.poll("Workflow", "builds", worker_version_capabilities={"build_id": "1"}).task_token


def test_an_http_caller_reads_the_reason_inside_a_wrapper(node: Process, api: Api) -> None:
    """The worker answers as the Go SDK does."""
    url = (
        f"http://{node.http}/namespaces/{api.namespace}/task-queues/shop/nexus-services/shop/order"
    )
    reason = {"message": "out of stock", "application_failure_info": {}}
    wrapper = {"application_failure_info": {"type": "OperationError"}, "cause": reason}
    with ThreadPoolExecutor() as pool:
        call = pool.submit(requests.post, url, json={}, timeout=60)
        token, response = api.poll("Nexus", "shop").task_token, {"failure": wrapper}
        api.call(
            "RespondNexusTaskCompleted", task_token=token, response={"start_operation": response}
        )
    assert (call.result().status_code, call.result().json()["message"]) == (424, "out of stock")


def test_a_handler_can_pass_its_callback_url_to_another_system(node: Process, api: Api) -> None:
    target = {"worker": {"namespace": api.namespace, "task_queue": "handler"}}
    api.call("CreateNexusEndpoint", spec={"name": "shop", "target": target})
    api.start("caller")
    operation = {"endpoint": "shop", "service": "shop", "operation": "order"}
    api.respond(api.poll("Workflow", "caller"), schedule_nexus_operation=operation)
    task = api.poll("Nexus", "handler")
    start = task.request.start_operation
    assert start.callback == f"http://{node.http}/namespaces/{api.namespace}/nexus/callback"
    begun = {"start_operation": {"async_success": {"operation_token": "7"}}}
    api.call("RespondNexusTaskCompleted", task_token=task.task_token, response=begun)
    headers = dict(start.callback_header) | {"nexus-operation-state": "succeeded"}
    assert requests.post(start.callback, json="shipped", headers=headers, timeout=30).ok
    [completed] = [
        event.nexus_operation_completed_event_attributes
        for event in api.events("caller")
        if event.HasField("nexus_operation_completed_event_attributes")
    ]
    assert completed.result.data == b'"shipped"'
