"""Nexus operations without a workflow where leaders die, shards split, and nodes are updated."""

from __future__ import annotations

import asyncio
import pathlib

import nexusrpc
import nexusrpc.handler
import pytest
from temporalio import nexus, workflow
from temporalio.client import Client

from helpers import working
from nodes import cluster as make
from support.rpcs import create_worker_endpoint

pytestmark = pytest.mark.everspan

COUNT = 30


@workflow.defn
class Doubled:
    """What the operation begins."""

    @workflow.run
    async def run(self, number: int) -> int:
        return 2 * number


@nexusrpc.service
class Numbers:
    """An operation that answers by callback."""

    double: nexusrpc.Operation[int, int]


@nexusrpc.handler.service_handler(service=Numbers)
class NumbersHandler:
    """Its workers."""

    @nexus.workflow_run_operation
    async def double(
        self, ctx: nexus.WorkflowRunOperationContext, number: int
    ) -> nexus.WorkflowHandle[int]:
        return await ctx.start_workflow(Doubled.run, number, id=f"double-{number}")


async def test_they_survive_leaders_and_slots(tmp_path: pathlib.Path) -> None:
    """Each is done, and its client is told, whatever happens to its shard."""
    with make(tmp_path) as cluster:
        client = await Client.connect(cluster.nodes[0].address)
        await create_worker_endpoint(client, "numbers", "q")
        numbers = client.create_nexus_client(service=Numbers, endpoint="numbers")
        for number in range(COUNT):
            await numbers.start_operation(Numbers.double, number, id=f"operation-{number}")
        killed = cluster.leader_of_most()
        await asyncio.to_thread(killed.kill9)
        await asyncio.to_thread(cluster.start)
        client = await Client.connect(cluster.others(killed)[0].address)
        handles = [
            client.get_nexus_operation_handle(f"operation-{number}", result_type=int)
            for number in range(COUNT)
        ]
        results = asyncio.gather(*(handle.result() for handle in handles))
        done = await asyncio.to_thread(cluster.command, "split")
        assert done.returncode == 0, done.stderr
        async with working(client, "q", [Doubled], nexus_service_handlers=[NumbersHandler()]):
            done = await asyncio.to_thread(cluster.command, "merge")
            assert done.returncode == 0, done.stderr
            assert await results == [2 * number for number in range(COUNT)]
        count = await client.count_nexus_operations("ExecutionStatus = 'Completed'")
        assert count.count == COUNT
