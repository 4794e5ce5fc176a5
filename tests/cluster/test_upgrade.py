"""Another release, node by node: releases that speak another protocol work side by side."""

from __future__ import annotations

import asyncio
import pathlib

import pytest
from temporalio.client import Client

from nodes import cluster as make
from starts import Load
from support.cluster.upgrades import again, protocol
from support.harness import process
from support.polling import until
from support.rollout import roll_out

pytestmark = pytest.mark.everspan

# What the last release speaks.
OLD = {"EVERSPAN_CLUSTER_PROTOCOL_MAX": "17"}


async def test_a_new_protocol_comes_node_by_node(tmp_path: pathlib.Path) -> None:
    """It is spoken once the last node does, and by nobody without it after that. No call fails
    meanwhile."""
    with make(tmp_path, environment=OLD) as cluster:
        assert protocol(cluster) == (17, [17, 17, 17])
        newest, load = 0, Load([])
        for node in cluster.nodes:
            # Those of the node's own clients would find nobody for a moment.
            load.clients = [await Client.connect(n.address) for n in cluster.others(node)]
            async with load.running():
                await asyncio.to_thread(again, cluster, node, {})
                found, each = protocol(cluster)
                newest = each[node.number - 1]
                assert newest > 17
                assert found == 17 or node is cluster.nodes[-1]
        until(lambda: protocol(cluster) == (newest, [newest] * 3), lambda: str(protocol(cluster)))
        await load.finish(load.clients[0])
        # An older release would not understand the others.
        last = cluster.nodes[-1]
        last.stop()
        last.environment = OLD
        last.spawn()
        await asyncio.to_thread(until, lambda: not last.running, last.tail)
        assert f"the cluster speaks protocol {newest}, but" in last.log.read_text()
        last.environment = {}
        cluster.start()


async def test_a_rollout_goes_on_beside_an_older_release(tmp_path: pathlib.Path) -> None:
    """Nodes are replaced right after the new version became current, and go on from there."""
    with make(tmp_path, environment=OLD) as cluster:
        last = cluster.nodes[-1]
        client = await Client.connect(last.address)

        async def midway() -> None:
            for node in cluster.others(last):
                await asyncio.to_thread(again, cluster, node, {})
            assert protocol(cluster)[0] == 17

        await roll_out(client, midway)
        await asyncio.to_thread(again, cluster, last, {})
        until(lambda: protocol(cluster)[0] > 17, lambda: str(protocol(cluster)))


def test_protocol_max_below_the_last_release_is_refused_with_both_remedies(
    tmp_path: pathlib.Path,
) -> None:
    server = process(tmp_path, tmp_path / "data")
    server.environment = {"EVERSPAN_CLUSTER_PROTOCOL_MAX": "16"}
    server.spawn()
    assert server.ends() != 0 and not (tmp_path / "data").exists()
    assert "upgrade all nodes to 0.8.0" in server.tail() and "stop all nodes" in server.tail()
