"""Nodes of this build beside nodes of a release, which `.ci/released` builds.

`test_upgrade.py` only has this build speak the older protocol, so it cannot notice that both ends
changed alike.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import pathlib
import uuid
from collections.abc import Iterator

import pytest
from temporalio.api.workflowservice.v1 import SignalWithStartWorkflowExecutionRequest
from temporalio.client import Client
from temporalio.worker import Worker

from nodes import Cluster
from nodes import cluster as make
from starts import Load
from support import harness
from support.cluster.admin import run
from support.cluster.counting_workflow import BUSY, Count, worker
from support.cluster.log_truncation import FORGETFUL, fill, let_go, times
from support.cluster.restarts import roll, stop_together
from support.cluster.signal_workflow import Talk
from support.cluster.upgrades import again, protocol
from support.polling import until
from support.stored import stored_case
from support.timing import long_case, sized
from support.tools import last_release

pytestmark = pytest.mark.everspan

PROTOCOL_MAX = "EVERSPAN_CLUSTER_PROTOCOL_MAX"


def assert_same_rows(cluster: Cluster) -> None:
    compared = json.loads(run(cluster, "verify", "--json"))
    assert {tuple(shard["same"]) for shard in compared} == {(1, 2, 3)}, compared


@pytest.fixture(params=[{1}, long_case({2, 3})], ids=["one-released", "two-released"])
def mixed(request: pytest.FixtureRequest, tmp_path: pathlib.Path) -> Iterator[Cluster]:
    """A cluster of both builds that divides queues at once, and soon forgets its log."""
    environment = FORGETFUL | {"EVERSPAN_QUEUES_PARTITION_TASKS_PER_SECOND": str(BUSY)}
    own = make(tmp_path, environment=environment)
    for number in request.param:
        own.nodes[number - 1].release = last_release()
    with own:
        yield own
        assert_same_rows(own)


@pytest.mark.parametrize("engine", ["sqlite", long_case("sled")])
async def test_an_upgrade_can_be_undone_until_its_last_node(
    tmp_path: pathlib.Path, engine: str
) -> None:
    """No call fails meanwhile, and all workflows end as they should."""
    cluster, released = make(tmp_path), last_release()
    first, second, third = cluster.nodes
    for node in cluster.nodes:
        node.release = released
        node.environment = node.environment | {"EVERSPAN_STORAGE_ENGINE": engine}
    with cluster:
        for node in cluster.nodes:
            del node.environment["EVERSPAN_STORAGE_ENGINE"]
            assert (node.data / "store/rows.db").exists() == (engine == "sqlite")
        spoken, _ = protocol(cluster)
        load = Load([])
        there_and_back = [(first, None), (second, None), (first, released), (second, released)]
        for node, release in [*there_and_back, (first, None), (second, None), (third, None)]:
            assert protocol(cluster)[0] == spoken
            load.clients = [await Client.connect(n.address) for n in cluster.others(node)]
            node.release = release
            async with load.running():
                await asyncio.to_thread(again, cluster, node, {})
        newest = protocol(cluster)[1][0]
        until(lambda: protocol(cluster) == (newest, [newest] * 3), lambda: str(protocol(cluster)))
        assert all((node.data / "store/rows.db").exists() for node in cluster.nodes)
        assert len(load.started) >= 28
        await load.finish(load.clients[0])
        assert_same_rows(cluster)


async def test_no_pause_is_needed_between_two_nodes(tmp_path: pathlib.Path) -> None:
    """On the way up, new nodes are ready late enough. On the way back, they stop late enough."""
    cluster, released = make(tmp_path, environment=FORGETFUL), last_release()
    first, second, third = cluster.nodes
    for node in cluster.nodes:
        node.release = released
    with cluster:
        await asyncio.to_thread(cluster.await_settled, dict.fromkeys([1, 2, 3], cluster.shards))
        await roll(cluster, [(third, None), (second, None), (third, released), (second, released)])
        await asyncio.to_thread(cluster.await_settled, dict.fromkeys([1, 2, 3], cluster.shards))
        await roll(cluster, [(first, None)])
        assert_same_rows(cluster)
        await asyncio.to_thread(stop_together, cluster)


async def test_a_signal_with_start_is_known_after_an_upgrade(tmp_path: pathlib.Path) -> None:
    async def start(request_id: str) -> str:
        request = SignalWithStartWorkflowExecutionRequest(
            namespace="default",
            workflow_id="order",
            workflow_type={"name": "Any"},
            task_queue={"name": "nobody"},
            signal_name="s",
            request_id=request_id,
            workflow_id_conflict_policy="WORKFLOW_ID_CONFLICT_POLICY_TERMINATE_EXISTING",
        )
        service = (await Client.connect(own.address)).workflow_service
        return (await service.signal_with_start_workflow_execution(request)).run_id

    # Release 0.4.0 took these three requests.
    runs = stored_case("signals-with-start", tmp_path)["runs"]
    with harness.process(tmp_path, tmp_path / "data") as own:
        assert [await start(request_id) for request_id in "abc"] == runs


async def test_each_node_serves_a_busy_queue(mixed: Cluster) -> None:
    queue = str(uuid.uuid4())
    clients = [await Client.connect(node.address) for node in mixed.nodes]
    for polling, starting in itertools.product(clients, clients):
        async with worker(polling, queue):
            counted = [
                starting.execute_workflow(Count.run, 3, id=str(uuid.uuid4()), task_queue=queue)
                for _ in range(10)
            ]
            assert await asyncio.wait_for(asyncio.gather(*counted), 60) == [3] * 10
    for client in clients:
        query = f"TaskQueue = '{queue}' AND ExecutionStatus = 'Completed'"
        assert (await client.count_workflows(query)).count == 90
        assert len({found.id async for found in client.list_workflows(query, page_size=7)}) == 90


@pytest.mark.long
def test_each_node_follows_changes_of_members(mixed: Cluster) -> None:
    mixed.add()
    until(lambda: sum(node["is_there"] for node in mixed.look()["nodes"]) == 4, "node 4 answers")
    for wanted in ((1, 3, 4), (2, 3, 4), (1, 2, 3)):
        run(mixed, "set-nodes", ",".join(map(str, wanted)))
        mixed.await_meta_voters(*wanted)
        mixed.await_settled(dict.fromkeys(wanted, mixed.shards))


async def test_each_node_copies_rows_from_the_others(mixed: Cluster) -> None:
    ids: list[str] = []
    # The first two nodes are of different builds.
    for node in mixed.nodes[: sized(2, 3)]:
        node.kill9()
        await asyncio.to_thread(mixed.await_leaders)
        ids += await fill(mixed.others(node)[0], 600)
        ids += await let_go(mixed.others(node))
        await asyncio.to_thread(mixed.start)
        await asyncio.to_thread(mixed.await_settled, dict.fromkeys([1, 2, 3], mixed.shards))
        assert times(node, "copied the data") > 0
        client = await Client.connect(node.address)
        assert {found.id async for found in client.list_workflows()} == set(ids)


async def test_workflows_talk_while_shards_split_and_merge(mixed: Cluster) -> None:
    client = await Client.connect(mixed.nodes[0].address)
    async with Worker(client, task_queue="talk", workflows=[Talk]):
        handles = [
            await client.start_workflow(Talk.run, f"{n ^ 1}", id=f"{n}", task_queue="talk")
            for n in range(sized(10, 20))
        ]
        for handle in handles[::2]:
            await handle.signal(Talk.say, 1)
        assert "8 shards have slots" in await asyncio.to_thread(run, mixed, "split")
        assert "4 shards have slots" in await asyncio.to_thread(run, mixed, "merge")
        for handle in handles:
            await handle.signal(Talk.end)
        heard = [await handle.result() for handle in handles]
    assert all(abs(heard[n] - heard[n ^ 1]) == 1 for n in range(len(heard))), heard


def assert_names_both_remedies(log: str) -> None:
    assert "upgrade all nodes to 0.8.0" in log and "Or stop all nodes" in log, log


def half_upgraded(directory: pathlib.Path) -> Cluster:
    """Nodes of the last release, of which the third speaks what the one before it did."""
    cluster = make(directory)
    for node in cluster.nodes:
        node.release = last_release()
    cluster.nodes[2].environment = cluster.nodes[2].environment | {PROTOCOL_MAX: "16"}
    return cluster


async def test_node_beside_an_outdated_one_exits_and_leaves_the_cluster_as_it_was(
    tmp_path: pathlib.Path,
) -> None:
    with half_upgraded(tmp_path) as cluster:
        until(lambda: protocol(cluster) == (16, [17, 17, 16]), lambda: str(protocol(cluster)))
        first = cluster.nodes[0]
        load = Load([await Client.connect(node.address) for node in cluster.others(first)])
        async with load.running():
            await asyncio.to_thread(first.stop)
            first.release = None
            first.spawn()
            assert await asyncio.to_thread(first.ends) != 0
            assert_names_both_remedies(first.tail())
            assert "node 3 speaks protocol 16" in first.tail()
            first.release = last_release()
            await asyncio.to_thread(first.start)
        assert protocol(cluster) == (16, [17, 17, 16])
        await load.finish(load.clients[0])
        assert_same_rows(cluster)


async def test_stopped_cluster_upgrades_without_a_member_and_then_refuses_it(
    tmp_path: pathlib.Path,
) -> None:
    with half_upgraded(tmp_path) as cluster:
        first, second, third = cluster.nodes
        await (await Client.connect(first.address)).start_workflow("T", id="old", task_queue="q")
        for node in cluster.nodes:
            node.kill9()
        for node in (first, second):
            node.release = None
            node.spawn()
        for node in (first, second):
            node.await_serving()
        await (await Client.connect(first.address)).get_workflow_handle("old").terminate()

        # The protocol was recorded before that change, so an older release refuses the data.
        first.kill9()
        first.release, first.environment = last_release(), first.environment | {PROTOCOL_MAX: "16"}
        first.spawn()
        assert first.ends() != 0 and "the cluster speaks protocol 17" in first.tail()

        third.spawn()
        until(lambda: "a node rejects this node" in third.log.read_text(), third.tail)
        assert_names_both_remedies(third.log.read_text())
        # The refused node keeps no other from starting.
        first.release, first.environment = None, second.environment
        first.start()
        third.kill9()
        third.release, third.environment = None, second.environment
        third.start()
        until(lambda: protocol(cluster) == (18, [18] * 3), lambda: str(protocol(cluster)))
        assert_same_rows(cluster)
