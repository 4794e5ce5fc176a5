"""A node stays within `node.memory_bytes`, finishes its work, and lets no client stall another."""

from __future__ import annotations

import asyncio
import os
import pathlib
import re
import resource
import select
import socket
import struct
import subprocess
import time
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack
from datetime import timedelta

import grpc
import pytest
from raw_worker import command
from temporalio import activity, workflow
from temporalio.api.workflowservice.v1 import (
    GetWorkflowExecutionHistoryRequest,
    ResetWorkflowExecutionRequest,
)
from temporalio.client import Client
from temporalio.common import WorkflowIDConflictPolicy
from temporalio.service import RetryConfig, RPCError, RPCStatusCode

from helpers import working
from support import harness, http2
from support.conversations import words
from support.newer_api import Api
from support.polling import eventually

pytestmark = pytest.mark.everspan

BUDGET = 320 << 20
HISTORY = "/temporal.api.workflowservice.v1.WorkflowService/GetWorkflowExecutionHistory"
BACKUP = "/everspan.admin.v1.Admin/Backup"
START = "/temporal.api.workflowservice.v1.WorkflowService/StartWorkflowExecution"


@pytest.fixture
def node(tmp_path: pathlib.Path, request: pytest.FixtureRequest) -> Iterator[harness.Process]:
    own = harness.process(tmp_path, tmp_path / "data")
    own.environment["EVERSPAN_NODE_MEMORY_BYTES"] = str(BUDGET)
    own.environment |= getattr(request, "param", {})
    with own.killed_afterwards():
        yield own


def page(node: harness.Process, path: str) -> str:
    with urllib.request.urlopen(f"http://{node.http}{path}", timeout=30) as answer:
        return answer.read().decode()


def metric(node: harness.Process, series: str) -> float:
    return float(
        re.findall(rf"^{re.escape(series)} (\S+)", page(node, "/metrics"), re.MULTILINE)[0]
    )


@activity.defn
async def produce() -> bytes:
    return os.urandom(1_000_000)


@workflow.defn
class Produces:
    @workflow.run
    async def run(self, given: bytes) -> int:
        minutes = timedelta(minutes=2)
        return len(given) + len(
            await workflow.execute_activity(produce, start_to_close_timeout=minutes)
        )


@pytest.mark.alone
def test_all_loads_at_once_stay_within_the_budget(tmp_path: pathlib.Path) -> None:
    command = [harness.program("everspan-benches"), "memory", "all", "--percent", "20"]
    command += ["--budget", str(BUDGET >> 20), "--slow-seconds", "3"]
    command += ["--server", harness.binary(), "--dir", tmp_path]
    done = subprocess.run(command, capture_output=True, text=True, timeout=280, check=False)
    assert done.returncode == 0 and "nothing lost" in done.stdout, done.stdout + done.stderr


@pytest.mark.alone
async def test_an_sdk_finishes_more_large_workflows_than_fit(node: harness.Process) -> None:
    client, given = await Client.connect(node.address), os.urandom(1_000_000)
    options = {"task_queue": "large", "task_timeout": timedelta(minutes=2)}
    async with working(client, "large", [Produces], [produce]):
        runs = [
            client.execute_workflow(Produces.run, given, id=str(n), **options) for n in range(100)
        ]
        assert await asyncio.gather(*runs) == [2_000_000] * 100
    assert node.peak_bytes() < BUDGET


@pytest.mark.parametrize("status", ["TimedOut", pytest.param("Terminated", marks=pytest.mark.long)])
@pytest.mark.alone
async def test_runs_with_large_memos_close_together(node: harness.Process, status: str) -> None:
    client, memo = await Client.connect(node.address), {"large": os.urandom(900_000)}
    due, handles = time.monotonic() + 5, []
    for n in range(80):
        left = max(due - time.monotonic(), 1) if status == "TimedOut" else 3600
        options = {"task_queue": "nobody", "memo": memo, "run_timeout": timedelta(seconds=left)}
        handles.append(await client.start_workflow("T", id=str(n), **options))
    if status == "Terminated":
        await asyncio.gather(*(handle.terminate() for handle in handles))

    async def are_closed() -> bool:
        return (await client.count_workflows(f"ExecutionStatus = '{status}'")).count == len(handles)

    await eventually(are_closed, "all runs close", 60, 0.3)
    assert node.peak_bytes() < BUDGET


@pytest.mark.long
@pytest.mark.alone
async def test_a_restarted_node_closes_overdue_runs_and_returns_their_memory(
    tmp_path: pathlib.Path,
) -> None:
    own, budget, runs = harness.process(tmp_path, tmp_path / "data"), 256 << 20, 600
    (store := tmp_path / "backup").mkdir()
    own.environment |= {"EVERSPAN_NODE_MEMORY_BYTES": str(budget), "EVERSPAN_BACKUP_TO": str(store)}
    with own.killed_afterwards():
        client, due = await Client.connect(own.address), time.monotonic() + 25
        for n in range(runs):
            left = timedelta(seconds=max(due - time.monotonic(), 1))
            options = {"memo": {"large": os.urandom(100_000)}, "run_timeout": left}
            await client.start_workflow("T", id=str(n), task_queue="nobody", **options)
        own.kill9()
        await asyncio.sleep(due - time.monotonic())
        own.start()

        async def are_closed() -> bool:
            return (await client.count_workflows("ExecutionStatus = 'TimedOut'")).count == runs

        await eventually(are_closed, "all runs close", 120, 0.3)
        assert own.peak_bytes() < budget
        await eventually(lambda: metric(own, "everspan_memory_pressure") < 2, "relief", 60, 0.3)


@pytest.mark.alone
async def test_a_client_that_reads_nothing_stalls_nobody(node: harness.Process) -> None:
    client = await Client.connect(node.address)
    handle = await client.start_workflow("T", id="large", task_queue="nobody")
    for _ in range(30):
        await handle.signal("grow", os.urandom(100_000))
    request = GetWorkflowExecutionHistoryRequest(
        namespace="default", execution={"workflow_id": "large"}
    )
    message = struct.pack(">BI", 0, request.ByteSize()) + request.SerializeToString()
    waiting = 'everspan_memory_waiting_calls{pool="responses"}'
    with http2.connect(node.address) as deaf:
        deaf.sendall(http2.PREFACE + http2.frame(http2.SETTINGS))
        for stream in range(1, 400, 2):
            head = http2.frame(http2.HEADERS, http2.END_HEADERS, stream, http2.header(HISTORY))
            deaf.sendall(head + http2.frame(http2.DATA, http2.END_STREAM, stream, message))
        await eventually(lambda: metric(node, waiting) > 150, "the reads wait")
        assert len((await handle.fetch_history()).events) == 32
        assert metric(node, waiting) > 150, "the other client did not wait for these"
        await eventually(lambda: metric(node, waiting) == 0, "the connection ends", 50, 0.5)
        await eventually(
            lambda: metric(node, 'everspan_memory_bytes{pool="responses"}') == 0, "all is free"
        )
    assert node.peak_bytes() < BUDGET


async def test_slow_uploads_hold_up_no_other_request(node: harness.Process) -> None:
    client = await Client.connect(node.address)
    head = http2.frame(http2.HEADERS, http2.END_HEADERS, 1, http2.header(START))
    beginning = http2.frame(http2.DATA, 0, 1, struct.pack(">BI", 0, 2_000_000))
    with ExitStack() as slow:
        for _ in range(10):
            connection = slow.enter_context(http2.connect(node.address))
            connection.sendall(http2.PREFACE + http2.frame(http2.SETTINGS) + head + beginning)
        arriving = 'everspan_memory_bytes{pool="calls"}'
        await eventually(lambda: metric(node, arriving) > 20_000_000, "all give way")
        await client.start_workflow("T", os.urandom(1_000_000), id="fast", task_queue="nobody")
        assert metric(node, arriving) > 20_000_000, "the slow ones are still there"


@pytest.mark.alone
async def test_waiting_calls_are_refused_before_they_fill_the_node(node: harness.Process) -> None:
    crowd, other = await Client.connect(node.address), await Client.connect(node.address)
    for n in range(20):
        await crowd.start_workflow("T", id=str(n), task_queue="nobody")

    async def wait(n: int) -> RPCError | None:
        request = GetWorkflowExecutionHistoryRequest(
            namespace="default",
            execution={"workflow_id": str(n % 20)},
            wait_new_event=True,
            history_event_filter_type="HISTORY_EVENT_FILTER_TYPE_CLOSE_EVENT",
        )
        try:
            await crowd.workflow_service.get_workflow_execution_history(request, retry=False)
        except RPCError as error:
            return error
        return None

    calls = [asyncio.create_task(wait(n)) for n in range(12_000)]
    await eventually(
        lambda: metric(node, "everspan_memory_refused_calls_total"), "a refusal", every=0.2
    )
    # The node always takes a termination.
    for n in range(20):
        await crowd.get_workflow_handle(str(n)).terminate()
    errors = [error for error in await asyncio.gather(*calls) if error]
    assert {(error.status, "short of memory" in error.message) for error in errors} == {
        (RPCStatusCode.RESOURCE_EXHAUSTED, True)
    }
    await other.start_workflow("T", id="afterwards", task_queue="nobody")
    assert node.peak_bytes() < BUDGET


def test_a_node_without_memory_takes_few_connections(tmp_path: pathlib.Path) -> None:
    own = harness.process(tmp_path, tmp_path / "data")
    own.environment["EVERSPAN_NODE_MEMORY_BYTES"] = str(128 << 20)
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))

    def is_refused(crowd: ExitStack) -> bool:
        connection = crowd.enter_context(http2.connect(own.address))
        connection.sendall(http2.PREFACE + http2.frame(http2.SETTINGS))
        return b"short of memory" in connection.recv(1024)

    with own.killed_afterwards(), ExitStack() as crowd:
        assert not any(is_refused(crowd) for _ in range(300)), "these fit under any pressure"
        assert any(is_refused(crowd) for _ in range(5_000))
        assert first_http_reply(own, crowd, b"") == b"", "a silent connection is displaced"
        unfinished = (
            b"POST /api/v1/namespaces/default/workflows/w HTTP/1.1\r\n"
            b"Host: 127.0.0.1\r\nContent-Length: 2\r\n\r\n"
        )
        refusal = first_http_reply(own, crowd, unfinished)
        assert refusal.startswith(b"HTTP/1.1 429") and b"short of memory" in refusal
        assert page(own, "/readyz") == "ready\n"
        assert metric(own, 'everspan_memory_bytes{pool="calls"}') > 4e6
        crowd.close()
        own.await_true(lambda: not is_refused(crowd))
        own.await_true(lambda: metric(own, 'everspan_memory_bytes{pool="calls"}') == 0)
        assert "default" in page(own, "/api/v1/namespaces")


def first_http_reply(node: harness.Process, crowd: ExitStack, request: bytes) -> bytes | None:
    """Sends a request on ever more connections, until the node answers or closes one."""
    opened: dict[int, socket.socket] = {}
    replies = select.poll()
    for _ in range(40):
        for _ in range(50):
            connection = crowd.enter_context(http2.connect(node.http))
            connection.sendall(request)
            opened[connection.fileno()] = connection
            replies.register(connection, select.POLLIN)
        assert page(node, "/healthz") == "ok\n"
        if ready := replies.poll(20):
            return opened[ready[0][0]].recv(1024)
    return None


@pytest.mark.parametrize("runs", [16, pytest.param(200, marks=pytest.mark.long)])
@pytest.mark.alone
async def test_large_runs_are_reset_and_replaced_together(node: harness.Process, runs: int) -> None:
    patient = RetryConfig(max_retries=0, max_elapsed_time_millis=120_000)
    client = await Client.connect(node.address, retry_config=patient)
    ids, memo = [str(n) for n in range(runs)], {"large": os.urandom(500_000)}
    for id_ in ids:
        handle = await client.start_workflow("T", id=id_, task_queue="nobody", memo=memo)
        await handle.signal("third event")

    async def reset(id_: str) -> None:
        request = ResetWorkflowExecutionRequest(
            namespace="default",
            workflow_execution={"workflow_id": id_},
            workflow_task_finish_event_id=3,
            request_id=id_,
        )
        await client.workflow_service.reset_workflow_execution(request, retry=True)

    async def replace(id_: str) -> None:
        policy = WorkflowIDConflictPolicy.TERMINATE_EXISTING
        await client.start_workflow("T", id=id_, task_queue="nobody", id_conflict_policy=policy)

    for change in (reset, replace):
        await asyncio.gather(*map(change, ids))
    assert (await client.count_workflows("ExecutionStatus = 'Terminated'")).count == 2 * runs
    assert node.peak_bytes() < BUDGET


@pytest.mark.parametrize(
    ("runs", "megabytes"), [(3, 3), pytest.param(16, 12, marks=pytest.mark.long)]
)
@pytest.mark.alone
async def test_long_histories_are_reset_in_turn(
    node: harness.Process, runs: int, megabytes: int
) -> None:
    patient = RetryConfig(max_retries=0, max_elapsed_time_millis=120_000)
    client, resets = await Client.connect(node.address, retry_config=patient), []
    for id_ in map(str, range(runs)):
        handle = await client.start_workflow("T", id=id_, task_queue="nobody")
        for _ in range(megabytes):
            await handle.signal("large", os.urandom(1_000_000))
        request = ResetWorkflowExecutionRequest(
            namespace="default",
            workflow_execution={"workflow_id": id_},
            workflow_task_finish_event_id=2 + megabytes,
            request_id=id_,
        )
        resets.append(client.workflow_service.reset_workflow_execution(request, retry=True))
    await asyncio.gather(*resets)
    assert (await client.count_workflows("ExecutionStatus = 'Terminated'")).count == runs
    assert node.peak_bytes() < BUDGET


@pytest.mark.alone
def test_history_larger_than_the_budget_is_reset_within_the_budget(node: harness.Process) -> None:
    """An agent sends its context to children and gets it back in signals."""
    raised = harness.run_everspan(
        "limits", "set", "-n", "default", "--history-bytes", "1GiB", "--address", node.address
    )
    assert raised.returncode == 0, raised.stderr
    api, run, points = Api(node.address), {"workflow_id": "agent"}, []
    context = {"payloads": [{"data": words(1, 1_500_000).encode()}]}
    cached = {"name": "cached", "kind": 2, "normal_name": "agent"}
    sticky = {"worker_task_queue": cached, "schedule_to_start_timeout": {"seconds": 3_600}}
    api.start("agent", workflow_task_timeout={"seconds": 120})
    task = api.poll("Workflow", "agent")
    for number in range(120):
        points.append(task.started_event_id + 1)
        child = {"workflow_id": f"child-{number}", "input": context, "parent_close_policy": 2}
        child |= {"workflow_type": {"name": "Child"}, "task_queue": {"name": "children"}}
        api.call("SignalWorkflowExecution", workflow_execution=run, signal_name="a", input=context)
        task = api.call(
            "RespondWorkflowTaskCompleted",
            task_token=task.task_token,
            sticky_attributes=sticky,
            return_new_workflow_task=True,
            commands=[command("start_child_workflow_execution", **child)],
        ).workflow_task
    base = api.call("DescribeWorkflowExecution", execution=run).workflow_execution_info
    assert base.history_size_bytes > BUDGET
    reset = {"workflow_execution": base.execution, "reason": "a fix", "timeout": 120}
    first = {"workflow_task_finish_event_id": points[0], "request_id": "first", **reset}
    assert "exclude signals and updates" in api.refusal("ResetWorkflowExecution", **first)
    api.call(
        "ResetWorkflowExecution",
        workflow_task_finish_event_id=points[-1],
        request_id="last",
        **reset,
    )
    described = api.call("DescribeWorkflowExecution", execution=run)
    assert len(described.pending_children) == 119
    assert described.workflow_execution_info.history_size_bytes > base.history_size_bytes * 0.99
    assert node.peak_bytes() < BUDGET * 1.25


@pytest.mark.long
@pytest.mark.parametrize("node", [{"EVERSPAN_SHARDS_COUNT": "4"}], indirect=True)
@pytest.mark.alone
async def test_large_calls_give_way_to_a_slow_backup(node: harness.Process) -> None:
    client = await Client.connect(node.address, retry_config=RetryConfig(max_retries=2))
    given, kept = os.urandom(1_000_000), 'everspan_memory_bytes{pool="backup"}'
    for n in range(20):
        await client.start_workflow("T", given, id=f"before-{n}", task_queue="nobody")
    with grpc.insecure_channel(node.address, [("grpc.http2.bdp_probe", 0)]) as slow:
        parts, copied = slow.unary_stream(BACKUP)(b""), 0
        with pytest.raises(RPCError, match="short of memory"):
            for n in range(400):
                await client.start_workflow("T", given, id=str(n), task_queue="nobody")
                # Shards abandon a backup that stands still.
                while copied < n * len(given) / 4:
                    copied += len(next(parts))
        assert metric(node, kept) > BUDGET / 10
        await client.start_workflow("T", id="small", task_queue="nobody")
    assert node.peak_bytes() < BUDGET
    await eventually(lambda: metric(node, kept) == 0, "the shards drop the changes", 60, 0.5)
    await client.start_workflow("T", given, id="after", task_queue="nobody")


async def test_metrics_and_page_show_the_budget(node: harness.Process) -> None:
    assert metric(node, "everspan_memory_budget_bytes") == BUDGET
    await eventually(
        lambda: " of 335 MB" in page(node, "/ui/default/cluster"), "the page has it", every=0.3
    )


def test_a_budget_that_is_too_small_is_refused(tmp_path: pathlib.Path) -> None:
    own = harness.process(tmp_path, tmp_path / "data")
    own.environment["EVERSPAN_NODE_MEMORY_BYTES"] = "512"
    own.spawn()
    assert own.ends() != 0
    assert "512 bytes are too few: a node needs 134217728" in own.tail()
