"""Limits of single namespaces hold in the whole cluster, whichever node is asked."""

from __future__ import annotations

import asyncio
import json
import pathlib
import time
import uuid
from datetime import timedelta
from typing import Any, Iterator

import pytest
from temporalio.api.workflowservice.v1 import request_response_pb2 as api
from temporalio.client import Client
from temporalio.service import RetryConfig, RPCError, RPCStatusCode

from nodes import Cluster, Node
from nodes import cluster as make
from support.harness import run_everspan
from support.polling import eventually
from support.rpcs import start_request
from support.timing import sized

pytestmark = pytest.mark.everspan


def limits(node: Node, *words: str, code: int = 0) -> Any:
    """What `everspan limits` says."""
    done = run_everspan("limits", *words, "--json", "--address", node.address)
    assert done.returncode == code, f"{words}: {done.stdout}{done.stderr}"
    return json.loads(done.stdout) if code == 0 else done.stderr


def limit(node: Node, *words: str) -> None:
    """Changes limits."""
    limits(node, "set", "--namespace", "default", *words)


def has(node: Node) -> tuple[int, int]:
    """Open executions and bytes of history, as a node knows."""
    [found] = limits(node, "list", "--namespace", "default")
    return found["open"], found["stored_bytes"]


def any_start() -> api.StartWorkflowExecutionRequest:
    return start_request(str(uuid.uuid4()), "Any", "nobody")


async def starts(clients: list[Client], patience: float = 30) -> list[str]:
    """Starts workflows by way of all nodes until one is refused. Nodes hear of each other's within
    seconds."""
    started: list[str] = []

    async def is_refused() -> bool:
        client = clients[len(started) % len(clients)]
        workflow_id = str(uuid.uuid4())
        try:
            await client.start_workflow("Any", id=workflow_id, task_queue="nobody")
        except RPCError as error:
            assert error.status == RPCStatusCode.RESOURCE_EXHAUSTED, error
            assert "default may have" in error.message, error
            return True
        started.append(workflow_id)
        return False

    await eventually(is_refused, "a start that is refused", timeout=patience, every=0.1)
    return started


@pytest.fixture
def cluster(cluster: Cluster) -> Iterator[Cluster]:
    """No test leaves limits to the next one."""
    yield cluster
    limits(cluster.running[0], "clear", "--namespace", "default")


async def connect(cluster: Cluster) -> list[Client]:
    """By default, the SDK repeats each refused start for 17 s."""
    retries = RetryConfig(initial_interval_millis=1_000, max_retries=3)
    return [await Client.connect(node.address, retry_config=retries) for node in cluster.running]


async def await_sums(cluster: Cluster, open: int) -> None:
    """Waits until all nodes know how many executions are open."""
    await eventually(
        lambda: {has(node)[0] for node in cluster.running} == {open}, f"{open} on each node", 60
    )


async def test_a_limit_is_the_clusters(cluster: Cluster) -> None:
    """It is set at one node, reached at another and raised at a third, and outlives the leader of
    most shards."""
    one, two, three = cluster.nodes
    limit(one, "--open", "10")
    clients = await connect(cluster)
    started = await starts(clients)
    assert len(started) >= 10
    await await_sums(cluster, len(started))

    limit(two, "--open", str(len(started) + 5))
    started += await starts(clients)
    await await_sums(cluster, len(started))

    # Who leads the shards after it counts what it had.
    gone = cluster.leader_of_most()
    gone.kill9()
    await asyncio.to_thread(cluster.await_leaders)
    await await_sums(cluster, len(started))
    clients = await connect(cluster)
    assert await starts(clients) == []
    await asyncio.to_thread(cluster.start)
    await await_sums(cluster, len(started))

    def agree() -> bool:
        """While shards get new leaders, nodes hear of that at different moments."""
        stored = {has(node)[1] for node in cluster.nodes}
        return len(stored) == 1 and stored != {0}

    await eventually(agree, "the same bytes on each node", 60)

    clients = await connect(cluster)
    for workflow_id in started:
        await clients[0].get_workflow_handle(workflow_id).terminate()
    await await_sums(cluster, 0)
    assert len(await starts(clients)) > 0
    limits(three, "clear", "--namespace", "default")
    for client in clients:
        await client.start_workflow("Any", id=str(uuid.uuid4()), task_queue="nobody")


async def test_a_limit_holds_while_leaders_change(tmp_path: pathlib.Path) -> None:
    """Between two leaders of a shard, no node has its executions in its own sums."""
    with make(tmp_path) as cluster:
        [client, *_] = await connect(cluster)
        for n in range(40):
            await client.start_workflow("Any", id=f"w{n}", task_queue="nobody")
        await await_sums(cluster, 40)
        limit(cluster.nodes[0], "--open", "40")
        for node in cluster.nodes:
            await eventually(lambda: limits(node, "list")[0]["in_force"]["open"] == 40, "the limit")
        gone = cluster.leader_of_most()
        others = [await Client.connect(node.address) for node in cluster.others(gone)]
        statuses: list[RPCStatusCode] = []

        async def insist(client: Client) -> None:
            while True:
                try:
                    await client.workflow_service.start_workflow_execution(
                        any_start(), timeout=timedelta(seconds=0.2)
                    )
                    statuses.append(RPCStatusCode.OK)
                except RPCError as error:
                    statuses.append(error.status)
                await asyncio.sleep(sized(0.02, 0))

        callers = [asyncio.create_task(insist(client)) for client in others for _ in "ab"]
        try:
            gone.kill9()
            await asyncio.to_thread(cluster.await_leaders)
            await asyncio.to_thread(cluster.start)
            await eventually(lambda: gone.metric("everspan_shard_actors") > 0, "a hand-over", 60)
        finally:
            for caller in callers:
                caller.cancel()
        assert RPCStatusCode.RESOURCE_EXHAUSTED in statuses
        assert statuses.count(RPCStatusCode.OK) == 0


@pytest.mark.alone
async def test_starts_are_counted_together(cluster: Cluster) -> None:
    """However many nodes a tenant calls, it starts no more than its limit allows."""
    rate = 10
    limit(cluster.nodes[0], "--starts", str(rate))
    # Nodes see it within moments.
    for node in cluster.nodes:
        await eventually(
            lambda: limits(node, "list")[0]["in_force"]["starts"] == rate, "the limit", 30
        )
    accepted, denied = 0, 0

    async def flood(client: Client) -> None:
        nonlocal accepted, denied
        while accepted < 6 * rate:
            try:
                await client.workflow_service.start_workflow_execution(any_start())
                accepted += 1
            except RPCError as error:
                assert "may start 10 executions a second" in error.message, error
                denied += 1

    began = time.monotonic()
    await asyncio.wait_for(
        asyncio.gather(*(flood(client) for client in await connect(cluster) for _ in "ab")), 60
    )
    took = time.monotonic() - began
    # A burst of two seconds' worth comes first. Each caller may be one ahead of the count.
    assert accepted <= rate * (took + 2) + 2 * len(cluster.nodes)
    assert denied > 0
    limits(cluster.nodes[0], "clear", "--namespace", "default")


async def test_shards_that_split_and_merge_lose_no_count(tmp_path: pathlib.Path) -> None:
    """Executions are counted where they are."""
    with make(tmp_path) as cluster:
        [client, *_] = await connect(cluster)
        for n in range(40):
            await client.start_workflow("Any", id=f"w{n}", task_queue="nobody")
        await await_sums(cluster, 40)
        before = has(cluster.nodes[0])
        for command in ("split", "merge"):
            done = await asyncio.to_thread(cluster.command, command)
            assert done.returncode == 0, done.stderr
            await eventually(
                lambda: {has(node) for node in cluster.nodes} == {before}, f"{before}", 60
            )
