"""A soft-deleted namespace stands still until its restore. Also principals between nodes."""

from __future__ import annotations

import asyncio
import pathlib
import re
import time
from typing import Any

import grpc
import pytest
import requests
from guarded import ADMIN_KEY

from nodes import PATIENCE
from nodes import cluster as make
from support.harness import admin_key_setting, process, run_everspan
from support.newer_api import Api, kind_of
from support.polling import eventually

pytestmark = pytest.mark.everspan

REGISTERED, SOFT_DELETED = 1, 4
COMPLETED, FAILED = 2, 3
# Enough for all shards to have some.
IDS = [f"order-{n}" for n in range(8)]


@pytest.fixture
def environment(tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> dict[str, str]:
    """The settings of nodes that authenticate their callers."""
    monkeypatch.setenv("TEMPORAL_API_KEY", ADMIN_KEY)
    return {
        **admin_key_setting(tmp_path, ADMIN_KEY),
        "EVERSPAN_AUTH_OPEN_METRICS": "true",
    }


def register(api: Api) -> None:
    api.call("RegisterNamespace", workflow_execution_retention_period={"seconds": 3_600})


async def restored(api: Api) -> Any:
    def ended() -> Any:
        restore = api.call("DescribeNamespaceRestore")
        return restore.HasField("close_time") and restore

    return await eventually(ended, "the end of the restore", PATIENCE)


@pytest.mark.quick
async def test_the_states(server) -> None:
    api = Api(server.address, f"states-{time.time_ns()}")
    assert api.refusal("SoftDeleteNamespace").startswith("NOT_FOUND")
    register(api)
    by_id = {"namespace": "", "namespace_id": api.call("DescribeNamespace").namespace_info.id}
    both = {"namespace_id": by_id["namespace_id"]}
    assert api.refusal("SoftDeleteNamespace", **both).startswith("INVALID_ARGUMENT")
    api.start("open")
    api.call("RestoreNamespace")
    assert api.refusal("DescribeNamespaceRestore").startswith("NOT_FOUND")

    api.call("SoftDeleteNamespace")
    api.call("SoftDeleteNamespace", **by_id)
    assert api.call("DescribeNamespace").namespace_info.state == SOFT_DELETED
    for rpc in ("ListWorkflowExecutions", "DeprecateNamespace"):
        assert api.refusal(rpc).startswith("FAILED_PRECONDITION: Namespace states-")
    stuck = run_everspan("stuck", "--address", server.address, "-n", api.namespace)
    assert stuck.returncode == 0 and "soft-deleted" in stuck.stdout
    # A refusal would make workers exit.
    for kind in ("Workflow", "Activity", "Nexus"):
        assert not api.poll(kind, "open", timeout=1.3).task_token
    versioned = {"deployment_name": "d", "build_id": "b", "worker_versioning_mode": 2}
    assert not api.poll("Workflow", "open", timeout=1.3, deployment_options=versioned).task_token
    for state in ("NAMESPACE_STATE_REGISTERED", "NAMESPACE_STATE_DEPRECATED"):
        assert "SoftDeleted" in api.refusal("UpdateNamespace", update_info={"state": state})
    week = {"workflow_execution_retention_ttl": {"seconds": 7 * 86_400}}
    assert api.call("UpdateNamespace", config=week).namespace_info.state == SOFT_DELETED
    with pytest.raises(grpc.RpcError, match="already exists"):
        register(api)

    api.call("RestoreNamespace", **by_id)
    first = api.call("DescribeNamespaceRestore")
    api.call("RestoreNamespace")
    assert api.call("DescribeNamespaceRestore", **by_id).run_id == first.run_id
    api.call("SoftDeleteNamespace")
    ended = api.call("DescribeNamespaceRestore")
    # A restore takes a second at least. On a busy machine it may have completed.
    is_slow = ended.close_time.ToMilliseconds() - ended.start_time.ToMilliseconds() >= 1_000
    assert ended.state == FAILED or (is_slow and ended.state == COMPLETED)
    deleted = api.call("DeleteNamespace", namespace_delete_delay={"seconds": 2}).deleted_namespace
    assert "Deleted" in api.refusal("RestoreNamespace", namespace=deleted)
    await eventually(
        lambda: api.refusal("RestoreNamespace", **by_id).startswith("NOT_FOUND"), "the removal"
    )


def test_nexus_across_a_soft_deletion(server) -> None:
    caller, handler = (Api(server.address, f"{side}-{time.time_ns()}") for side in ("a", "b"))
    register(caller)
    register(handler)
    target = {"worker": {"namespace": handler.namespace, "task_queue": "handlers"}}
    spec = {"name": handler.namespace, "target": target}
    endpoint = handler.call("CreateNexusEndpoint", spec=spec).endpoint
    try:
        operation = {"endpoint": handler.namespace, "service": "s", "operation": "o"}
        caller.call("StartNexusOperationExecution", operation_id="out", **operation)
        token = handler.poll("Nexus", "handlers").task_token
        caller.call("SoftDeleteNamespace")
        done = {"start_operation": {"sync_success": {"payload": {"data": b"paid"}}}}
        handler.call("RespondNexusTaskCompleted", task_token=token, response=done)
        caller.call("RestoreNamespace")
        assert caller.call("PollNexusOperationExecution", operation_id="out").result.data == b"paid"

        handler.call("SoftDeleteNamespace")
        by_queue = f"namespaces/{handler.namespace}/task-queues/handlers/nexus-services"
        for path in (f"nexus/endpoints/{endpoint.id}/services", by_queue):
            url, patience = f"http://{server.http}/{path}/s/o", {"request-timeout": "2s"}
            reply = requests.post(url, headers=patience, timeout=20)
            assert reply.status_code == 503 and handler.namespace in reply.text, reply.text
    finally:
        handler.call("DeleteNexusEndpoint", id=endpoint.id, version=endpoint.version)


async def test_the_page_and_a_restart(tmp_path: pathlib.Path) -> None:
    with process(tmp_path, tmp_path / "data") as server:
        api, browser = Api(server.address), requests.Session()
        settings = f"http://{server.http}/ui/default/settings"

        def press(button: str) -> str:
            question = browser.get(f"{settings}/{button}", timeout=20).text
            form = question[question.index('<form class="ask"') :]
            fields = dict(re.findall(r'type="hidden" name="([\w-]+)" value="([^"]*)"', form))
            return browser.post(f"{settings}/{button}", fields, timeout=20).text

        api.start("delayed", workflow_start_delay={"seconds": 1})
        assert "Soft-deleted: nothing runs" in press("soft-delete")
        server.kill9()
        server.start()
        other = Api(server.address, "other")
        register(other)
        other.start("later", workflow_start_delay={"seconds": 1})
        assert other.poll("Workflow", "later").task_token
        listed = browser.get(f"http://{server.http}/ui/other/namespaces", timeout=20).text
        assert "Soft-deleted: nothing runs" in listed

        restored_at = time.time()
        assert "Restored" in press("restore")
        scheduled = api.poll("Workflow", "delayed").history.events[1]
        assert scheduled.event_time.ToMilliseconds() / 1_000 > restored_at - 0.01
        await restored(api)
        assert "with 1 execution" in browser.get(settings, timeout=20).text


async def test_nothing_runs_or_is_lost_through_a_failover(
    tmp_path: pathlib.Path, environment: dict[str, str]
) -> None:
    with make(tmp_path, environment=environment) as cluster:
        lost = cluster.leader_of_most()
        address = cluster.others(lost)[0].address
        api, other = Api(address, "shop", ADMIN_KEY), Api(address, "default", ADMIN_KEY)
        register(api)
        tasks = [(api.start(name), api.poll("Workflow", name))[1] for name in IDS]
        api.start_activity("waits")
        # A task of a live namespace for a handler in this one.
        target = {"worker": {"namespace": "shop", "task_queue": "handlers"}}
        api.call("CreateNexusEndpoint", spec={"name": "shop", "target": target})
        waiting = asyncio.create_task(asyncio.to_thread(api.poll, "Nexus", "handlers", timeout=90))
        action = {"workflow_id": "tick", "workflow_type": {"name": "Tick"}}
        schedule = {
            "spec": {"interval": [{"interval": {"seconds": 1}}]},
            "action": {"start_workflow": action | {"task_queue": {"name": "ticks"}}},
            "policies": {"overlap_policy": "SCHEDULE_OVERLAP_POLICY_ALLOW_ALL"},
        }
        api.call("CreateSchedule", schedule_id="ticks", schedule=schedule, request_id="r")
        signals = {"signal_operation": {"signal": "go"}, "max_operations_per_second": 3}
        for name in IDS:
            api.start(f"batched-{name}")
        query = "WorkflowId STARTS_WITH 'batched'"
        api.call("StartBatchOperation", job_id="j", reason="r", visibility_query=query, **signals)
        for task in tasks:
            timer = {"timer_id": "t", "start_to_fire_timeout": {"seconds": 2}}
            api.respond(task, start_timer=timer)
        api.call("SoftDeleteNamespace")
        deleted_at = time.time()
        operation = {"endpoint": "shop", "service": "s", "operation": "o"}
        other.call("StartNexusOperationExecution", operation_id="in", **operation)

        lost.kill9()
        cluster.await_leaders()
        # Other namespaces go on. Their timers fire after all of the above were due.
        for name in IDS:
            other.start(name, workflow_start_delay={"seconds": 2})
        assert all(other.poll("Workflow", name).task_token for name in IDS)
        assert not waiting.done() or waiting.exception() or not waiting.result().task_token

        restored_at = time.time()
        api.call("RestoreNamespace")
        restore = await restored(api)
        assert restore.state == COMPLETED
        assert restore.processed_execution_count == restore.total_execution_count >= 18
        assert api.call("DescribeNamespace").namespace_info.state == REGISTERED

        def stood_still(at: Any) -> bool:
            return not deleted_at + 0.2 < at.ToMilliseconds() / 1_000 < restored_at - 0.2

        for name in IDS:
            events = api.poll("Workflow", name).history.events
            assert "timer_fired" in map(kind_of, events)
            assert all(stood_still(event.event_time) for event in events)
            # Most of these calls and polls went through other nodes.
            assert [event.principal.name for event in events[:6]] == ["admin-key"] * 5 + [""]
        assert api.poll("Activity", "waits").attempt == 1
        await asyncio.wait([waiting])
        is_taken = not waiting.exception() and waiting.result().task_token
        assert is_taken or api.poll("Nexus", "handlers").task_token
        ticks = api.call("ListWorkflowExecutions", query="WorkflowType = 'Tick'").executions
        assert len(ticks) >= 2 and all(stood_still(tick.start_time) for tick in ticks)

        def ended() -> Any:
            job = api.call("DescribeBatchOperation", job_id="j")
            return job.HasField("close_time") and job

        job = await eventually(ended, "the end of the batch operation", PATIENCE)
        assert (job.complete_operation_count, job.failure_operation_count) == (len(IDS), 0)
        for name in IDS:
            [signal] = api.events(f"batched-{name}")[2:]
            assert signal.principal.name == "admin-key" and stood_still(signal.event_time)
