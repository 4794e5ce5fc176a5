"""NOW(), ORDER BY and counts by keywords beside nodes of an older release."""

from __future__ import annotations

import asyncio
import os
import pathlib

import pytest
from temporalio.client import Client
from temporalio.service import RPCError, RPCStatusCode

from nodes import cluster as make
from support.cluster.upgrades import again, protocol
from support.polling import retried_async, until
from support.rpcs import raises_status
from support.sorted_runs import start_runs

pytestmark = pytest.mark.everspan

# Without the last release's binary, the old node runs this build.
RELEASED = os.environ.get("EVERSPAN_RELEASED_BIN", "")


async def test_now_works_at_once_and_groups_wait_for_the_last_node(tmp_path: pathlib.Path) -> None:
    cluster = make(tmp_path)
    old = cluster.nodes[-1]
    if RELEASED:
        old.release = pathlib.Path(RELEASED)
    old.environment = old.environment | {"EVERSPAN_CLUSTER_PROTOCOL_MAX": "12"}
    with cluster:
        await asyncio.to_thread(cluster.await_settled, dict.fromkeys([1, 2, 3], cluster.shards))
        client = await Client.connect(cluster.nodes[0].address)
        for n in range(12):
            await client.start_workflow(f"Type{n % 2}", id=str(n), task_queue="nobody")
        recent = "StartTime > NOW() - '1h'"
        assert len([run async for run in client.list_workflows(recent, page_size=5)]) == 12
        assert (await client.count_workflows(f"{recent} GROUP BY ExecutionStatus")).count == 12
        with raises_status(RPCStatusCode.UNIMPLEMENTED, match="until all nodes run this release"):
            await client.count_workflows("GROUP BY WorkflowType")

        old.release = None
        newest = old.environment | {"EVERSPAN_CLUSTER_PROTOCOL_MAX": "0"}
        await asyncio.to_thread(again, cluster, old, newest)
        until(lambda: protocol(cluster)[0] >= 13, lambda: str(protocol(cluster)))
        for query in ("GROUP BY WorkflowType", f"{recent} GROUP BY WorkflowType"):
            groups = (await client.count_workflows(query)).groups
            assert {g.group_values[0]: g.count for g in groups} == {"Type0": 6, "Type1": 6}


async def test_sorted_lists_wait_for_the_last_node_and_survive_a_split(
    tmp_path: pathlib.Path,
) -> None:
    cluster = make(tmp_path)
    old = cluster.nodes[-1]
    if RELEASED:
        old.release = pathlib.Path(RELEASED)
    old.environment = old.environment | {"EVERSPAN_CLUSTER_PROTOCOL_MAX": "14"}
    with cluster:
        await asyncio.to_thread(cluster.await_settled, dict.fromkeys([1, 2, 3], cluster.shards))
        client = await Client.connect(cluster.nodes[0].address)
        orders = await start_runs(client, "run", 30)
        with raises_status(RPCStatusCode.UNIMPLEMENTED, match="until all nodes run release 0.6"):
            await anext(client.list_workflows("ORDER BY StartTime"))
        first = (await Client.connect(old.address)).list_workflows(page_size=7)
        await first.fetch_next_page()

        old.release = None
        newest = old.environment | {"EVERSPAN_CLUSTER_PROTOCOL_MAX": "0"}
        await asyncio.to_thread(again, cluster, old, newest)
        await retried_async(
            lambda: anext(client.list_workflows("ORDER BY StartTime")),
            RPCError,
            lambda error: error.status == RPCStatusCode.UNIMPLEMENTED,
        )
        rest = client.list_workflows(next_page_token=first.next_page_token)
        assert [run.id async for run in rest] == orders[""][7:]

        lists = {order: client.list_workflows(order, page_size=7) for order in orders}
        for pages in lists.values():
            await pages.fetch_next_page()
        done = await asyncio.to_thread(cluster.command, "split")
        assert done.returncode == 0, done.stderr
        for order, pages in lists.items():
            assert [run.id async for run in pages] == orders[order], order
