"""One task queue that three nodes carry together."""

from __future__ import annotations

import asyncio
import uuid
from collections import Counter
from collections.abc import Iterator

import pytest
from temporalio.api.taskqueue.v1 import TaskQueue
from temporalio.api.workflowservice.v1 import (
    DescribeTaskQueueRequest,
    ListTaskQueuePartitionsRequest,
)
from temporalio.client import Client

from nodes import Cluster, Node
from nodes import cluster as make
from support.cluster.counting_workflow import BUSY, Count, ran, worker

pytestmark = pytest.mark.everspan


@pytest.fixture(scope="module")
def three(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A cluster that divides queues at once."""
    environment = {"EVERSPAN_QUEUES_PARTITION_TASKS_PER_SECOND": str(BUSY)}
    with make(tmp_path_factory.mktemp("cluster"), environment=environment) as own:
        yield own


async def partitions(client: Client, queue: str) -> list[tuple[str, str]]:
    """The partitions for activities, and where they are."""
    request = ListTaskQueuePartitionsRequest(namespace="default", task_queue=TaskQueue(name=queue))
    found = await client.workflow_service.list_task_queue_partitions(request)
    return [(p.key, p.owner_host_name) for p in found.activity_task_queue_partitions]


async def is_beside_leaders(cluster: Cluster, client: Client, queue: str) -> bool:
    """Whether each node has a partition for each shard that it leads."""
    nodes = (await asyncio.to_thread(cluster.look))["nodes"]
    led = Counter({node["address"]: node["leads"] for node in nodes})
    return Counter(owner for _, owner in await partitions(client, queue)) == led


def lent(nodes: list[Node]) -> float:
    """Polls that went from one partition to another."""
    pages = [node.metrics() for node in nodes]
    lines = [line for page in pages for line in page.splitlines()]
    return sum(float(x.split()[1]) for x in lines if x.startswith("everspan_polls_lent_total{"))


async def test_a_queue_grows_and_loses_a_node(cluster: Cluster) -> None:
    """A quiet queue is whole, and costs nothing more; under load all nodes have partitions of it;
    one of them dies, and every workflow ends as it should, no attempt of an activity run twice."""
    last = cluster.nodes[2]
    clients = [await Client.connect(node.address) for node in cluster.others(last)]
    queue = f"busy-{uuid.uuid4()}"

    async def run(client: Client, steps: int) -> None:
        name = str(uuid.uuid4())
        result = client.execute_workflow(Count.run, steps, id=name, task_queue=queue)
        assert await asyncio.wait_for(result, 60) == steps

    async with worker(clients[0], queue), worker(clients[1], queue):
        await run(clients[0], 1)
        assert [key for key, _ in await partitions(clients[1], queue)] == [queue]
        assert lent(cluster.nodes) == 0

        async def load(client: Client) -> None:
            for _ in range(1_000):
                if len(await partitions(client, queue)) == 4:
                    return
                await run(client, 3)
            raise AssertionError(f"not divided: {await partitions(client, queue)}")

        await asyncio.gather(*(load(clients[n % 2]) for n in range(8)))
        found = await partitions(clients[0], queue)
        assert [key for key, _ in found] == [queue, *(f"/_sys/{queue}/{n}" for n in (1, 2, 3))]
        assert len({owner for _, owner in found}) == 3

        begun = len(ran)
        running = [asyncio.create_task(run(clients[n % 2], 8)) for n in range(20)]
        while len(ran) < begun + 20:  # Of 160.
            assert not all(task.done() for task in running)
            await asyncio.sleep(0.01)
        last.kill9()
        await asyncio.gather(*running)

        request = DescribeTaskQueueRequest(namespace="default", task_queue=TaskQueue(name=queue))
        described = await clients[0].workflow_service.describe_task_queue(request)
        assert len(described.pollers) == 2
    assert len(set(ran)) == len(ran)


async def test_partitions_go_to_the_leaders_of_their_shards(cluster: Cluster) -> None:
    """One node leads two of the four shards. A hash would give it two partitions of every third
    queue only."""
    client = await Client.connect(cluster.nodes[0].address)

    async def load(queue: str) -> None:
        async with worker(client, queue):
            while not await is_beside_leaders(cluster, client, queue):
                ids = [str(uuid.uuid4()) for _ in range(4)]
                runs = [client.execute_workflow(Count.run, 3, id=n, task_queue=queue) for n in ids]
                assert await asyncio.gather(*runs) == [3] * 4

    queues = [f"busy-{uuid.uuid4()}" for _ in range(3)]
    await asyncio.wait_for(asyncio.gather(*map(load, queues)), 120)
