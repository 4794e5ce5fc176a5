"""An overloaded node rejects what it cannot serve in time, and keeps working."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import pathlib
import signal
import threading
import time
from collections import defaultdict
from collections.abc import Iterator
from datetime import timedelta

import grpc
import pytest
import requests
from temporalio import workflow
from temporalio.api.workflowservice.v1 import StartWorkflowExecutionRequest
from temporalio.client import Client
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

from support import harness
from support.newer_api import Api
from support.polling import PATIENCE, becomes, until
from support.timing import sized

pytestmark = pytest.mark.everspan

START = "/temporal.api.workflowservice.v1.WorkflowService/StartWorkflowExecution"
TIMER_DELAY = "everspan_timer_delay_seconds "


@contextlib.contextmanager
def slowed(node: harness.Process) -> Iterator[None]:
    """Stops the node for most of each 50 ms, so that one Python client can overload it."""
    is_over = threading.Event()

    def brake() -> None:
        while not is_over.wait(0.003):
            node.send(signal.SIGSTOP)
            is_over.wait(0.047)
            node.send(signal.SIGCONT)

    thread = threading.Thread(target=brake)
    thread.start()
    try:
        yield
    finally:
        is_over.set()
        thread.join()


async def flood(node: harness.Process, is_over: asyncio.Event) -> dict[str, set[str]]:
    """Keeps far more starts in flight than the node can serve. Returns their IDs by outcome."""
    outcomes, numbers = defaultdict(set), itertools.count()

    async def keep_starting(call: grpc.aio.UnaryUnaryMultiCallable) -> None:
        while not is_over.is_set():
            name = f"order-{next(numbers)}"
            request = StartWorkflowExecutionRequest(
                namespace="flood",
                workflow_id=name,
                workflow_type={"name": "Order"},
                task_queue={"name": "orders"},
            )
            try:
                await call(request.SerializeToString(), timeout=2)
                outcomes["OK"].add(name)
            except grpc.aio.AioRpcError as error:
                outcomes[error.code().name].add(name)
                with contextlib.suppress(TimeoutError):
                    await asyncio.wait_for(is_over.wait(), 3)

    async with grpc.aio.insecure_channel(node.address) as channel:
        await asyncio.gather(*(keep_starting(channel.unary_unary(START)) for _ in range(2_000)))
    return outcomes


def findings(node: harness.Process, cause: str) -> list[str]:
    done = harness.run_everspan("cluster", "status", "--json", "--address", node.address)
    found = json.loads(done.stdout)["health"]["findings"]
    return [one["summary"] for one in found if one["cause"] == cause]


@pytest.mark.alone
async def test_flood_is_rejected_and_named_while_other_work_continues(
    tmp_path: pathlib.Path,
) -> None:
    node = harness.process(tmp_path, tmp_path / "data")
    with node:
        flooded, quiet = Api(node.address, "flood"), Api(node.address)
        flooded.call("RegisterNamespace", workflow_execution_retention_period={"seconds": 86_400})
        flooded.start("finishes")
        flooded.start("terminated")

        def check_during_flood() -> None:
            [summary] = until(lambda: findings(node, "overloaded"), node.tail)
            assert "overloaded by the namespace flood" in summary
            page = f"http://{node.http}/ui/default/cluster"
            until(lambda: "namespace flood" in requests.get(page, timeout=PATIENCE).text, page)
            for number in range(3):
                quiet.start(f"quiet-{number}", timeout=2)
            flooded.respond(flooded.poll("Workflow", "finishes"), complete_workflow_execution={})
            flooded.call(
                "TerminateWorkflowExecution", workflow_execution={"workflow_id": "terminated"}
            )
            flooded.start("has time to wait")

        with slowed(node):
            is_over = asyncio.Event()
            flooding = asyncio.create_task(flood(node, is_over))
            try:
                await asyncio.to_thread(check_during_flood)
            finally:
                is_over.set()
                outcomes = await flooding
        becomes(lambda: findings(node, "overloaded"), [])
        client = await Client.connect(node.address, namespace="flood")
        stored = {run.id async for run in client.list_workflows("WorkflowType = 'Order'")}
        assert outcomes["OK"] and outcomes["OK"] <= stored
        assert outcomes["RESOURCE_EXHAUSTED"] and not outcomes["RESOURCE_EXHAUSTED"] & stored
        assert 'everspan_overload_rejections_total{namespace="flood"}' in node.metrics()


@workflow.defn
class Order:
    @workflow.run
    async def run(self) -> None:
        pass


@pytest.mark.parametrize("has_worker", [False, True])
async def test_burst_of_starts_with_default_options_is_served_without_rejection(
    tmp_path: pathlib.Path, has_worker: bool
) -> None:
    node, count = harness.process(tmp_path, tmp_path / "data"), sized(3_000, 20_000)
    with node:
        client = await Client.connect(node.address)
        starts = (client.start_workflow("Order", id=str(n), task_queue="q") for n in range(count))
        async with contextlib.AsyncExitStack() as workers:
            if has_worker:
                own, runner = await Client.connect(node.address), UnsandboxedWorkflowRunner()
                worker = Worker(own, task_queue="q", workflows=[Order], workflow_runner=runner)
                await workers.enter_async_context(worker)
            await asyncio.gather(*starts)
        assert (await client.count_workflows()).count == count
        assert "everspan_overload_rejections_total" not in node.metrics()


def test_quota_is_named_from_80_percent_by_stuck_and_the_overview(tmp_path: pathlib.Path) -> None:
    with harness.process(tmp_path, tmp_path / "data") as node:
        api, address = Api(node.address), ("--address", node.address)
        harness.run_everspan("limits", "set", "-n", "default", "--open", 5, *address, check=True)

        def warnings() -> list[str]:
            found = json.loads(harness.run_everspan("stuck", "--json", *address).stdout)
            return [warning["cause"] for warning in found.get("warnings", [])]

        for number, causes in enumerate([[], [], [], ["near_quota"], ["quota_full"]]):
            api.start(f"order-{number}")
            becomes(warnings, causes)
        assert "open execution limit exceeded" in api.refusal(
            "StartWorkflowExecution",
            workflow_id="one more",
            workflow_type={"name": "Any"},
            task_queue={"name": "q"},
        )
        page = requests.get(f"http://{node.http}/ui/default/overview", timeout=PATIENCE).text
        assert "is full, so new starts are rejected: 5 of 5" in page
        assert "Nothing needs attention" not in page


@pytest.mark.long
async def test_timers_that_are_a_minute_late_show_in_the_status_until_they_have_fired(
    tmp_path: pathlib.Path,
) -> None:
    node = harness.process(tmp_path, tmp_path / "data")

    def delay() -> float:
        [line] = [one for one in node.metrics().splitlines() if one.startswith(TIMER_DELAY)]
        return float(line.split()[1])

    with node:
        client, due = await Client.connect(node.address), time.time() + 20
        for first in range(0, 8_000, 500):
            left = timedelta(seconds=max(due - time.time(), 1))
            await asyncio.gather(
                *(
                    client.start_workflow("Order", id=str(n), task_queue="q", run_timeout=left)
                    for n in range(first, first + 500)
                )
            )
        assert delay() < 30
        node.send(signal.SIGSTOP)
        await asyncio.sleep(max(due - time.time(), 0) + 62)
        with slowed(node):
            until(lambda: delay() > 60, node.tail)
            [summary] = until(lambda: findings(node, "late_timers"), node.tail)
        assert "fires timers 1 min" in summary
        until(lambda: delay() < 1, node.tail)
        becomes(lambda: findings(node, "late_timers"), [])
