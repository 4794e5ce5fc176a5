"""Lists over nodes that each merge the pages of their shards, and over nodes that cannot."""

from __future__ import annotations

import asyncio
import pathlib

import pytest
from temporalio.api.workflowservice.v1 import ListWorkflowExecutionsRequest
from temporalio.client import Client

from nodes import cluster as make
from support.tools import last_release

pytestmark = pytest.mark.everspan

SHARDS = 12


async def listed(clients: list[Client], size: int, query: str = "") -> list[str]:
    """All pages, each through the next node."""
    found: list[str] = []
    token = b""
    while True:
        service = clients[len(found) // size % len(clients)].workflow_service
        request = ListWorkflowExecutionsRequest(
            namespace="default", page_size=size, next_page_token=token, query=query
        )
        page = await service.list_workflow_executions(request, retry=True)
        found += [info.execution.workflow_id for info in page.executions]
        token = page.next_page_token
        if not token:
            return found
        assert page.executions


@pytest.mark.parametrize("has_old_node", [False, True], ids=["merged", "one-released"])
async def test_pages_are_in_order_and_complete(tmp_path: pathlib.Path, has_old_node: bool) -> None:
    cluster = make(tmp_path, environment={"EVERSPAN_SHARDS_COUNT": str(SHARDS)})
    cluster.shards = SHARDS
    if has_old_node:
        cluster.nodes[0].release = last_release()
    with cluster:
        clients = [await Client.connect(node.address) for node in cluster.nodes]
        ids: list[str] = []
        for n in range(90):
            ids.insert(0, f"w{n}")
            queue = "rare" if n % 9 == 0 else "common"
            await clients[n % 3].start_workflow("Any", id=ids[0], task_queue=queue)
            if n % 10 == 0:
                assert await listed([clients[n // 10 % 3]], 100) == ids
        for size in (1, 7, 40):
            assert await listed(clients, size) == ids
        assert await listed(clients, 3, "TaskQueue = 'rare'") == ids[8::9]

        # The others still take the lost node for the leader of its shards.
        lost = cluster.leader_of_most()
        left = [c for c, node in zip(clients, cluster.nodes, strict=True) if node is not lost]
        lost.kill9()
        assert await asyncio.wait_for(listed(left, 7), 60) == ids
