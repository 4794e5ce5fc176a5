"""Another release, node by node: releases that speak another protocol work side by side."""

from __future__ import annotations

import asyncio
import pathlib
from datetime import datetime, timedelta, timezone

import pytest
from temporalio.client import Client
from temporalio.service import RPCError
from temporalio.testing import TimeSkipper

from nodes import Node
from nodes import cluster as make
from starts import Load
from support.cluster.upgrades import again, protocol
from support.polling import until

pytestmark = pytest.mark.everspan

# What an older release speaks.
OLD = {"EVERSPAN_CLUSTER_PROTOCOL_MAX": "2"}
YEAR = timedelta(days=365)


async def skip_a_year(node: Node) -> None:
    """Starts a workflow with a clock of its own, which older releases do not know."""
    skipper = TimeSkipper(await Client.connect(node.address))
    handle = await skipper.client.start_workflow(
        "Any", id="ahead", task_queue="nobody", start_delay=YEAR
    )
    ahead = await skipper.get_current_time(handle) - datetime.now(timezone.utc)
    assert YEAR - timedelta(hours=1) < ahead <= YEAR
    await handle.terminate()


async def test_a_new_protocol_comes_node_by_node(tmp_path: pathlib.Path) -> None:
    """It is spoken once the last node does, and by nobody without it after that. No call fails
    meanwhile."""
    with make(tmp_path, environment=OLD) as cluster:
        assert protocol(cluster) == (2, [2, 2, 2])
        with pytest.raises(RPCError, match="all nodes run this release"):
            await skip_a_year(cluster.nodes[0])
        newest, load = 0, Load([])
        for node in cluster.nodes:
            # Those of the node's own clients would find nobody for a moment.
            load.clients = [await Client.connect(n.address) for n in cluster.others(node)]
            async with load.running():
                await asyncio.to_thread(again, cluster, node, {})
                found, each = protocol(cluster)
                newest = each[node.number - 1]
                assert newest > 2
                assert found == 2 or node is cluster.nodes[-1]
        until(lambda: protocol(cluster) == (newest, [newest] * 3), lambda: str(protocol(cluster)))
        await load.finish(load.clients[0])
        await skip_a_year(cluster.nodes[0])
        # An older release would not understand the others.
        last = cluster.nodes[-1]
        last.stop()
        last.environment = OLD
        last.spawn()
        await asyncio.to_thread(until, lambda: not last.running, last.tail)
        assert f"the cluster speaks protocol {newest}, but" in last.log.read_text()
        last.environment = {}
        cluster.start()
