"""Filters by parent, root and start are right while shards build their index, and afterwards."""

from __future__ import annotations

import asyncio
import pathlib

import pytest
from temporalio.client import Client

from ancestry import assert_found_by_ancestors_and_start, start_families
from nodes import cluster as make
from support import harness
from support.cluster.admin import run

pytestmark = pytest.mark.everspan


async def test_index_follows_splits_merges_failovers_and_restores(
    tmp_path: pathlib.Path,
) -> None:
    cluster = make(tmp_path)

    async def change_and_check(turn: str) -> None:
        await start_families(await Client.connect(cluster.running[0].address), turn)
        await assert_found_by_ancestors_and_start(await Client.connect(cluster.running[-1].address))

    restored = harness.process(tmp_path, tmp_path / "restored")
    restored.environment = {"EVERSPAN_SHARDS_COUNT": "4"}
    try:
        cluster.start()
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
    finally:
        cluster.stop()
        if restored.running:
            restored.kill9()
