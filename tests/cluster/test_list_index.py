"""Filters by parent, root and start are right while shards build their index, and afterwards."""

from __future__ import annotations

import asyncio
import os
import pathlib

import pytest
from temporalio.client import Client

from ancestry import assert_found_by_ancestors_and_start, start_families
from nodes import Cluster
from nodes import cluster as make
from support import harness
from support.cluster.admin import run
from support.cluster.upgrades import again
from support.polling import until

pytestmark = pytest.mark.everspan

# Without the last release's binary, the old nodes run this build.
RELEASED = os.environ.get("EVERSPAN_RELEASED_BIN", "")
OLD = {"EVERSPAN_CLUSTER_PROTOCOL_MAX": "8"}
# The end of the log message that reports the new index, in this build and in the release.
INDEXED = " and start times"


def indexed(cluster: Cluster) -> int:
    return sum(text.endswith(INDEXED) for node in cluster.nodes for text in node.messages())


async def test_the_index_comes_with_the_last_node(tmp_path: pathlib.Path) -> None:
    """It then follows splits, merges and a failover, and a restored cluster builds it again."""
    cluster = make(tmp_path, environment=OLD)
    for node in cluster.nodes:
        node.release = pathlib.Path(RELEASED) if RELEASED else None

    async def change_and_check(turn: str) -> None:
        await start_families(await Client.connect(cluster.running[0].address), turn)
        await assert_found_by_ancestors_and_start(await Client.connect(cluster.running[-1].address))

    restored = harness.process(tmp_path, tmp_path / "restored")
    restored.environment = {"EVERSPAN_SHARDS_COUNT": "4"}
    try:
        cluster.start()
        await start_families(await Client.connect(cluster.nodes[0].address), "before")
        for node in reversed(cluster.nodes):
            assert indexed(cluster) == 0
            node.release = None
            await asyncio.to_thread(
                again, cluster, node, node.environment | {"EVERSPAN_CLUSTER_PROTOCOL_MAX": "0"}
            )
            await change_and_check(f"upgraded-{node.number}")
        until(lambda: indexed(cluster) >= 4, lambda: f"{indexed(cluster)} shards have the index")
        await change_and_check("indexed")
        run(cluster, "backup", "--to", str(tmp_path / "backup"))
        for command in ("split", "merge"):
            run(cluster, command)
            await change_and_check(command)
        assert run(cluster, "verify").count("the same on 1,2,3\n") >= 4
        cluster.leader_of_most().kill9()
        await change_and_check("failover")
        cluster.stop()

        restored.start()
        restore = ["--address", restored.address, "restore", "--from", tmp_path / "backup"]
        assert (
            await (
                await asyncio.create_subprocess_exec(harness.binary(), "cluster", *restore)
            ).wait()
            == 0
        )
        harness.run_everspan("cluster", "thaw", "--address", restored.address, check=True)
        client = await Client.connect(restored.address)
        await assert_found_by_ancestors_and_start(client)
        until(lambda: restored.log.read_text().count(INDEXED) == 4, restored.tail)
        await assert_found_by_ancestors_and_start(client)
    finally:
        cluster.stop()
        if restored.running:
            restored.kill9()
