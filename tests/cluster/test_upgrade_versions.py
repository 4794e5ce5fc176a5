"""Two releases side by side while versions of workers are routed: nodes are replaced one by one."""

from __future__ import annotations

import asyncio
import pathlib

import pytest
from temporalio.client import Client
from temporalio.service import RPCStatusCode

from nodes import Cluster, Node
from nodes import cluster as make
from support.cluster.upgrades import again, protocol
from support.polling import until
from support.rollout import Rollout, roll_out
from support.rpcs import raises_status

pytestmark = pytest.mark.everspan

# What a release speaks that has no versions of workers, and one that has them.
WITHOUT = {"EVERSPAN_CLUSTER_PROTOCOL_MAX": "3"}
WITH = {"EVERSPAN_CLUSTER_PROTOCOL_MAX": "4"}


async def connect_beside(cluster: Cluster, node: Node) -> Client:
    """A client of another node, which goes on while this one is replaced."""
    return await Client.connect(cluster.others(node)[0].address)


async def test_versions_come_with_the_last_node(tmp_path: pathlib.Path) -> None:
    """Until then their workers share all tasks. From then on each has its own, and none is lost."""
    with make(tmp_path, environment=WITHOUT) as cluster:
        rollout = Rollout(await Client.connect(cluster.nodes[0].address))
        async with rollout.workers("1"):
            for node in cluster.nodes:
                rollout.client = await connect_beside(cluster, node)
                with raises_status(RPCStatusCode.UNIMPLEMENTED):
                    await rollout.ramp("1", 50)
                await rollout.orders(5)
                upgrade = asyncio.create_task(asyncio.to_thread(again, cluster, node, {}))
                while not upgrade.done():
                    await rollout.orders(1)
                    await asyncio.sleep(0.1)
                await upgrade
            newest = protocol(cluster)[1][0]
            assert newest > 4
            until(lambda: protocol(cluster)[0] == newest, lambda: str(protocol(cluster)))
            # Workers whose polls began before are not known by their version yet.
            async with rollout.workers("1"), rollout.workers("2"):
                await rollout.registered("1")
                await rollout.registered("2")
                await rollout.orders(5)
                await rollout.set_current("1")
                started = len(rollout.handles)
                assert started >= 20
                assert await rollout.builds(rollout.handles) == {"1": started}
                await rollout.set_current("2")
                assert await rollout.builds(await rollout.orders(5)) == {"2": 5}


async def test_a_rollout_goes_on_beside_an_older_release(tmp_path: pathlib.Path) -> None:
    """Nodes are replaced right after the new version became current, and go on from there."""
    with make(tmp_path, environment=WITH) as cluster:
        last = cluster.nodes[-1]
        client = await Client.connect(last.address)

        async def midway() -> None:
            for node in cluster.others(last):
                await asyncio.to_thread(again, cluster, node, {})
            assert protocol(cluster)[0] == 4

        await roll_out(client, midway)
        await asyncio.to_thread(again, cluster, last, {})
        until(lambda: protocol(cluster)[0] > 4, lambda: str(protocol(cluster)))
