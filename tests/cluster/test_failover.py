"""Three nodes, one of which goes: nothing that was acknowledged is lost, and work goes on."""

from __future__ import annotations

import asyncio
import uuid
from collections.abc import Awaitable, Callable

import pytest
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.enums.v1 import HistoryEventFilterType as EventFilter
from temporalio.api.workflowservice.v1 import (
    DescribeNamespaceRequest,
    DescribeTaskQueueRequest,
    DescribeWorkflowExecutionRequest,
    GetWorkflowExecutionHistoryRequest,
    UpdateWorkflowExecutionRequest,
)
from temporalio.service import RPCStatusCode

from nodes import Cluster, Node
from support import harness
from support.cluster.failover_workflow import Steps, connect, fresh, worker
from support.rpcs import raises_status, register_namespace, start_request
from support.timing import sized

pytestmark = pytest.mark.everspan

# For how many seconds a node looks for the next leader.
LEADER_SEARCH = 8


@pytest.mark.parametrize("how", ["kill9", "stop", "pause"])
@pytest.mark.quick
async def test_work_goes_on_when_a_node_goes(cluster: Cluster, how: str) -> None:
    """Workflows with activities, timers and signals end as they should while the node that leads
    the most is killed, stopped, or does not answer."""
    victim = cluster.leader_of_most()
    others = cluster.others(victim)
    clients = [await connect(node) for node in others]
    queue = fresh("queue")
    async with worker(clients[0], queue), worker(clients[1], queue):
        handles = [
            await clients[n % 2].start_workflow(Steps.run, 10, id=fresh("steps"), task_queue=queue)
            for n in range(20)
        ]
        if how == "pause":
            victim.pause()
        elif how == "stop":
            await asyncio.to_thread(victim.stop)
        else:
            victim.kill9()
        sent: dict[str, list[str]] = {handle.id: [] for handle in handles}
        for n in range(5):
            for handle in handles:
                text = f"{n} {uuid.uuid4()}"
                await handle.signal(Steps.note, text)
                sent[handle.id].append(text)
        for handle in handles:
            assert await handle.query(Steps.notes) == sent[handle.id]
            await handle.signal(Steps.finish)
        for handle in handles:
            assert await asyncio.wait_for(handle.result(), 60) == 10
        if how == "pause":
            victim.go_on()


@pytest.mark.quick
async def test_no_call_fails_where_a_leader_dies(cluster: Cluster) -> None:
    """After the death of a leader, starts, signals and updates of any workflow are answered by the
    nodes that are left, once another leads, and so are questions about task queues. Callers need
    not ask again."""
    victim = cluster.leader_of_most()
    client = await connect(cluster.others(victim)[0])
    queue = fresh("queue")
    async with worker(client, queue):
        handle = await client.start_workflow(Steps.run, 0, id=fresh("w"), task_queue=queue)
        assert await handle.query(Steps.notes) == []
        victim.kill9()

        async def describe() -> None:
            # The broker of one queue in three was on that node.
            request = DescribeTaskQueueRequest(namespace="default")
            request.task_queue.name = fresh("queue")
            await client.workflow_service.describe_task_queue(request, retry=False)

        await asyncio.wait_for(asyncio.gather(*(describe() for _ in range(20))), 30)

        async def start() -> str:
            request = start_request(fresh("many"), "Steps", queue, request_id=fresh("r"))
            # No retry of the SDK's.
            await client.workflow_service.start_workflow_execution(request, retry=False)
            return request.workflow_id

        started = await asyncio.wait_for(asyncio.gather(*(start() for _ in range(40))), 30)
        handles = [client.get_workflow_handle_for(Steps.run, i) for i in started]
        assert await asyncio.wait_for(handle.execute_update(Steps.add, 2), 30) == 2
        await asyncio.gather(*(h.signal(Steps.finish) for h in [*handles, handle]))
        await asyncio.gather(*(asyncio.wait_for(h.result(), 30) for h in handles))


async def test_callers_who_waited_long_outlive_the_leader(cluster: Cluster) -> None:
    """The next leader answers calls that have waited for longer than the search for it lasts."""
    victim = cluster.leader_of_most()
    client = await connect(cluster.others(victim)[0])
    queue = fresh("queue")
    # That node leads two of the four shards or more.
    handles = [
        await client.start_workflow(Steps.run, 0, id=fresh("w"), task_queue=queue)
        for _ in range(12)
    ]

    # The server ends the waits of SDKs with the Rust core before they get that old.
    as_other = {"client-name": "another-client"}

    async def update(workflow_id: str) -> str:
        request = UpdateWorkflowExecutionRequest(namespace="default")
        request.workflow_execution.workflow_id = workflow_id
        request.request.meta.update_id = fresh("update")
        request.request.input.name = "add"
        request.request.input.args.payloads.add(metadata={"encoding": b"json/plain"}, data=b"3")
        # No retry of the SDK's.
        answer = await client.workflow_service.update_workflow_execution(
            request, retry=False, metadata=as_other
        )
        return answer.outcome.success.payloads[0].data.decode()

    async def last_event(workflow_id: str) -> int:
        request = GetWorkflowExecutionHistoryRequest(
            namespace="default",
            wait_new_event=True,
            history_event_filter_type=EventFilter.HISTORY_EVENT_FILTER_TYPE_CLOSE_EVENT,
        )
        request.execution.workflow_id = workflow_id
        service = client.workflow_service
        answer = await service.get_workflow_execution_history(
            request, retry=False, metadata=as_other
        )
        return len(answer.history.events)

    updates = [asyncio.create_task(update(handle.id)) for handle in handles]
    polls = [asyncio.create_task(last_event(handle.id)) for handle in handles]
    done, _ = await asyncio.wait([*updates, *polls], timeout=LEADER_SEARCH + 1)
    assert not done, "nobody answers them yet"
    await asyncio.to_thread(victim.stop)
    async with worker(client, queue):
        assert await asyncio.wait_for(asyncio.gather(*updates), 30) == ["3"] * len(handles)
        await asyncio.gather(*(handle.signal(Steps.finish) for handle in handles))
        await asyncio.wait_for(asyncio.gather(*polls), 30)


async def test_a_minority_refuses_at_once(cluster: Cluster) -> None:
    """With one node of three, writes and reads are refused with UNAVAILABLE, and not by a deadline;
    with two all is well again, and nothing is lost."""
    last, *others = cluster.nodes
    client = await connect(last)
    handle = await client.start_workflow(Steps.run, 0, id=fresh("w"), task_queue=fresh("q"))
    for node in others:
        node.kill9()
    request = start_request(fresh("refused"), "Steps", "queue", request_id=fresh("r"))
    described = DescribeWorkflowExecutionRequest(
        namespace="default", execution=WorkflowExecution(workflow_id=handle.id)
    )

    async def refused(call: Callable[[], Awaitable[object]]) -> None:
        with raises_status(RPCStatusCode.UNAVAILABLE) as caught:
            await asyncio.wait_for(call(), 30)
        assert "has no quorum: 1 of its 3 replicas" in str(caught.value)

    service = client.workflow_service
    await refused(lambda: service.start_workflow_execution(request, retry=False))
    # While its lease lasts, a leader may answer reads: nobody else can lead yet. Each Raft group
    # has a lease of its own, so the namespaces may be read for longer than the workflow.

    async def read(call: Callable[[], Awaitable[object]]) -> None:
        lease_over = asyncio.get_running_loop().time() + 5
        while asyncio.get_running_loop().time() < lease_over:
            await call()
            await asyncio.sleep(0.05)

    await refused(lambda: read(lambda: service.describe_workflow_execution(described, retry=False)))
    namespace = DescribeNamespaceRequest(namespace="default")
    with raises_status(RPCStatusCode.UNAVAILABLE, match="cannot reach a majority of the metadata"):
        await read(lambda: service.describe_namespace(namespace, retry=False))
    others[0].start()
    description = await handle.describe()
    assert description.status is not None
    await client.workflow_service.start_workflow_execution(request)


@pytest.mark.quick
async def test_every_node_shows_what_was_acknowledged(cluster: Cluster) -> None:
    """A namespace that was registered, a workflow that was started, an attribute that was added:
    another node knows at once."""
    clients = [await connect(node) for node in cluster.nodes]
    for n, client in enumerate(clients):
        other = clients[(n + 1) % 3]
        name = fresh("namespace")
        await register_namespace(client, name)
        asked = DescribeNamespaceRequest(namespace=name)
        found = await other.workflow_service.describe_namespace(asked, retry=False)
        assert found.namespace_info.name == name
        kind = fresh("Kind")
        for _ in range(8):
            await client.start_workflow(kind, id=fresh("listed"), task_queue="nobody")
        listed = [w async for w in other.list_workflows(f"WorkflowType = '{kind}'")]
        assert len(listed) == 8
        counted = await other.count_workflows(f"WorkflowType = '{kind}'")
        assert counted.count == 8


async def test_a_poll_waits_on_another_node(cluster: Cluster) -> None:
    """A worker polls one node, its work comes through another, for every pair of them."""
    for n, node in enumerate(cluster.nodes):
        queue = fresh("queue")
        async with worker(await connect(node), queue):
            client = await connect(cluster.nodes[(n + 1) % 3])
            handle = await client.start_workflow(Steps.run, 2, id=fresh("w"), task_queue=queue)
            await handle.signal(Steps.finish)
            assert await asyncio.wait_for(handle.result(), 20) == 2


async def test_rolling_restart(cluster: Cluster) -> None:
    """Each node in turn is stopped and started, while clients of the others go on: no call
    fails."""
    for node in cluster.nodes:
        client = await connect(cluster.others(node)[0])
        queue = fresh("queue")
        async with worker(client, queue):
            handle = await client.start_workflow(Steps.run, 0, id=fresh("w"), task_queue=queue)
            restarted = asyncio.create_task(asyncio.to_thread(lambda n=node: (n.stop(), n.start())))
            count = 0
            while not restarted.done():
                await handle.signal(Steps.note, str(count))
                await client.start_workflow(Steps.run, 0, id=fresh("r"), task_queue="nobody")
                count += 1
                await asyncio.sleep(sized(0.02, 0))
            await restarted
            assert await handle.query(Steps.notes) == [str(n) for n in range(count)]
            await handle.signal(Steps.finish)
            assert await asyncio.wait_for(handle.result(), 20) == 0


def refused(node: Node, why: str) -> None:
    """A node does not start, and says why."""
    node.spawn()
    assert node.ends() == 1, node.tail()
    assert why in node.tail()


def test_a_directory_is_one_nodes(cluster: Cluster) -> None:
    """A node does not start on another's directory."""
    first = cluster.nodes[0]
    first.stop()
    text = first.config.read_text()
    try:
        first.config.write_text(text.replace("node_id = 1", "node_id = 2"))
        refused(first, "belongs to node 1")
    finally:
        first.config.write_text(text)


def test_a_node_that_stops_hands_over(cluster: Cluster) -> None:
    """Nobody waits for an election; the others serve."""
    node = cluster.leader_of_most()
    node.stop()
    assert all(harness.health(other.address) == 1 for other in cluster.running)
    assert "transferring the shard's leadership" in node.messages(), node.tail()
