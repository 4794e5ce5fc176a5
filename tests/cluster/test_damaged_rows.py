"""Rows that are damaged on one node's disk: another leads, and they are copied anew."""

from __future__ import annotations

import asyncio
import pathlib
import time
import uuid

import pytest
from temporalio.api.workflowservice.v1 import DescribeNamespaceRequest
from temporalio.client import Client

from nodes import PATIENCE, Cluster, Node
from nodes import cluster as make
from support.cluster.disk_faults import damage, register
from support.polling import until

pytestmark = pytest.mark.everspan

# An answer that waits for another leader: some looks of a second each, on a machine with much to
# do.
HAND_OVER_MAX = 6.0
HEALED = "all damaged records of the metadata Raft group are repaired"


def lead_all(cluster: Cluster, node: Node) -> None:
    """Has a node lead each shard, once it has caught up with it."""
    for shard in cluster.look()["shards"]:
        command = ("transfer-leader", str(shard["id"]), str(node.number))
        until(lambda c=command: cluster.command(*c).returncode == 0, node.tail)


async def test_damaged_rows_are_answered_by_others_and_copied(tmp_path: pathlib.Path) -> None:
    with make(tmp_path, environment={"EVERSPAN_STORAGE_CHECKPOINT_INTERVAL_MS": "200"}) as cluster:
        node, other, _ = cluster.nodes
        client = await Client.connect(other.address)
        ids = [f"rotten-{uuid.uuid4()}" for _ in range(40)]
        for i in ids:
            await client.start_workflow("Kept", id=i, task_queue="nobody")
        node.stop()
        assert damage(node, "rotten-") > len(ids)
        node.spawn()
        await asyncio.to_thread(node.await_serving)

        async def read(i: str) -> float:
            began = time.monotonic()
            description = await client.get_workflow_handle(i).describe()
            assert description.id == i
            return time.monotonic() - began

        # No caller is told of it. Leaders are spread meanwhile: a shard may be elsewhere again
        # before its rows are read here.
        deadline = time.monotonic() + PATIENCE
        while node.messages().count("all damaged records are repaired") < cluster.shards:
            assert time.monotonic() < deadline, node.tail()
            await asyncio.to_thread(lead_all, cluster, node)
            assert max(await asyncio.gather(*(read(i) for i in ids))) < HAND_OVER_MAX
        assert node.metric("everspan_damaged_rows_total") > 0
        # It is as good as any other: nobody else has to help.
        met = node.metric("everspan_damaged_rows_total")
        await asyncio.to_thread(lead_all, cluster, node)
        await asyncio.gather(*(read(i) for i in ids))
        found = {w.id async for w in client.list_workflows("WorkflowType = 'Kept'")}
        assert found == set(ids)
        assert node.metric("everspan_damaged_rows_total") == met


async def test_the_cluster_s_own_rows_are_copied_anew(tmp_path: pathlib.Path) -> None:
    """A node whose rows about nodes and namespaces are damaged starts all the same, and copies them
    from the others, also after a restart of the whole cluster."""
    with make(tmp_path, environment={"EVERSPAN_CLUSTER_STOP_WAIT_MS_MAX": "0"}) as cluster:
        node, *others = cluster.nodes

        await register(others[0], "rotten-one")
        for count, stopped in enumerate(([node], cluster.nodes), start=1):
            for each in stopped:
                each.stop()
            assert damage(node, "rotten-one") == 1
            cluster.start()
            is_whole = lambda n=count: node.messages().count(HEALED) == n  # noqa: E731
            await asyncio.to_thread(until, is_whole, node.tail)
        # Without one of the others it takes part in each decision.
        others[0].kill9()
        await register(node, "sound-one")
        node.stop()
        node.spawn()
        await asyncio.to_thread(node.await_serving)
        client = await Client.connect(node.address)
        for name in ("rotten-one", "sound-one"):
            request = DescribeNamespaceRequest(namespace=name)
            found = await client.workflow_service.describe_namespace(request)
            assert found.namespace_info.name == name
        assert node.messages().count(HEALED) == 2


async def test_a_node_copies_the_cluster_s_rows_though_it_knows_no_leader(
    tmp_path: pathlib.Path,
) -> None:
    """Its configuration names the founder alone, while a node leads that came later: only the rows
    that it copies tell of that one."""
    with make(tmp_path, count=1) as cluster:
        founder = cluster.nodes[0]
        cluster.add()
        cluster.add()
        await asyncio.to_thread(cluster.await_meta_voters, 1, 2, 3)
        founder.kill9()
        later = cluster.nodes[1:]
        leads = lambda: cluster.look(later[0])["meta_leader"] in (2, 3)  # noqa: E731
        await asyncio.to_thread(until, leads, later[0].tail)
        leader = cluster.look(later[0])["meta_leader"]
        node = next(n for n in later if n.number != leader)
        cluster.start()
        node.stop()
        # Something that the node lacks.
        await register(founder, "came-later")
        assert cluster.look()["meta_leader"] == leader
        assert damage(node, "default") > 0
        node.spawn()
        await asyncio.to_thread(node.await_serving)
        assert HEALED in node.messages()
        client = await Client.connect(node.address)
        request = DescribeNamespaceRequest(namespace="came-later")
        await client.workflow_service.describe_namespace(request)


@pytest.mark.parametrize("how", [["--lose"], []], ids=["lost", "damaged"])
async def test_verify_finds_a_bad_replica(tmp_path: pathlib.Path, how: list[str]) -> None:
    with make(tmp_path) as cluster:
        node = cluster.nodes[2]
        client = await Client.connect(cluster.nodes[0].address)
        handle = await client.start_workflow("Kept", "forgotten", id="unread", task_queue="nobody")
        await handle.terminate()
        # The node may lag behind the others, which are enough for a start.
        same = await asyncio.to_thread(cluster.command, "verify")
        assert same.returncode == 0, same.stderr
        node.stop()
        assert damage(node, "forgotten", *how) > 0
        node.spawn()
        await asyncio.to_thread(node.await_serving)
        done = await asyncio.to_thread(cluster.command, "verify")
        assert done.returncode == 1, done.stdout
        if not how and f"storage is damaged: {node.data}" in done.stderr:
            return  # The node leads the shard again, and names the row itself.
        assert "replicas of 1 shard differ" in done.stderr, done.stderr
        lines = [line for line in done.stdout.splitlines() if "OTHERS ON" in line]
        assert len(lines) == 1 and ", the same on 1,2, OTHERS ON 3" in lines[0], done.stdout
