"""An overloaded node rejects what it cannot serve in time, and keeps working."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import pathlib
import signal
import threading
from collections import defaultdict
from collections.abc import Iterator

import grpc
import pytest
import requests
from temporalio.api.workflowservice.v1 import StartWorkflowExecutionRequest
from temporalio.client import Client

from support import harness
from support.newer_api import Api
from support.polling import PATIENCE, becomes, until
from support.timing import sized

pytestmark = pytest.mark.everspan

START = "/temporal.api.workflowservice.v1.WorkflowService/StartWorkflowExecution"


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


def overloads(node: harness.Process) -> list[str]:
    done = harness.run_everspan("cluster", "status", "--json", "--address", node.address)
    findings = json.loads(done.stdout)["health"]["findings"]
    return [found["summary"] for found in findings if found["cause"] == "overloaded"]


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
            [summary] = until(lambda: overloads(node), node.tail)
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
        becomes(lambda: overloads(node), [])
        client = await Client.connect(node.address, namespace="flood")
        stored = {run.id async for run in client.list_workflows("WorkflowType = 'Order'")}
        assert outcomes["OK"] and outcomes["OK"] <= stored
        assert outcomes["RESOURCE_EXHAUSTED"] and not outcomes["RESOURCE_EXHAUSTED"] & stored
        assert 'everspan_overload_rejections_total{namespace="flood"}' in node.metrics()


async def test_burst_of_starts_with_default_options_is_served_without_rejection(
    tmp_path: pathlib.Path,
) -> None:
    node, count = harness.process(tmp_path, tmp_path / "data"), sized(3_000, 20_000)
    with node:
        client = await Client.connect(node.address)
        starts = (client.start_workflow("Order", id=str(n), task_queue="q") for n in range(count))
        await asyncio.gather(*starts)
        assert (await client.count_workflows()).count == count
        assert "everspan_overload_rejections_total" not in node.metrics()
