"""Relative times, groups and sorted lists across the shards of a cluster."""

from __future__ import annotations

import asyncio
import pathlib

import pytest
from temporalio.client import Client

from nodes import cluster as make
from support.sorted_runs import start_runs

pytestmark = pytest.mark.everspan


async def test_relative_times_and_groups_cover_all_shards(tmp_path: pathlib.Path) -> None:
    cluster = make(tmp_path)
    with cluster:
        await asyncio.to_thread(cluster.await_settled, dict.fromkeys([1, 2, 3], cluster.shards))
        client = await Client.connect(cluster.nodes[0].address)
        for n in range(12):
            await client.start_workflow(f"Type{n % 2}", id=str(n), task_queue="nobody")
        recent = "StartTime > NOW() - '1h'"
        assert len([run async for run in client.list_workflows(recent, page_size=5)]) == 12
        assert (await client.count_workflows(f"{recent} GROUP BY ExecutionStatus")).count == 12
        for query in ("GROUP BY WorkflowType", f"{recent} GROUP BY WorkflowType"):
            groups = (await client.count_workflows(query)).groups
            assert {g.group_values[0]: g.count for g in groups} == {"Type0": 6, "Type1": 6}


async def test_sorted_lists_survive_a_split(
    tmp_path: pathlib.Path,
) -> None:
    cluster = make(tmp_path)
    with cluster:
        await asyncio.to_thread(cluster.await_settled, dict.fromkeys([1, 2, 3], cluster.shards))
        client = await Client.connect(cluster.nodes[0].address)
        orders = await start_runs(client, "run", 30)
        lists = {order: client.list_workflows(order, page_size=7) for order in orders}
        for pages in lists.values():
            await pages.fetch_next_page()
        done = await asyncio.to_thread(cluster.command, "split")
        assert done.returncode == 0, done.stderr
        for order, pages in lists.items():
            assert [run.id async for run in pages] == orders[order], order
