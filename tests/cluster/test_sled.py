"""A new cluster with its rows in sled, which `storage.engine` selects."""

from __future__ import annotations

import asyncio
import json
import pathlib

import pytest

from nodes import cluster as make
from support.cluster.admin import run
from support.cluster.failover_workflow import Steps, connect, fresh, worker
from support.cluster.log_truncation import FORGETFUL, fill, let_go, times

pytestmark = pytest.mark.everspan

STEPS = 3


async def test_workflows_on_sled_outlive_a_failover(tmp_path: pathlib.Path) -> None:
    """The leader of most shards dies in their middle, and copies rows when it is back. Then all
    nodes die, and answer from what they stored."""
    with make(tmp_path, environment=FORGETFUL | {"EVERSPAN_STORAGE_ENGINE": "sled"}) as cluster:
        victim = cluster.leader_of_most()
        others, queue = cluster.others(victim), fresh("queue")
        client = await connect(others[0])
        async with worker(client, queue):
            handles = [
                await client.start_workflow(Steps.run, STEPS, id=fresh("w"), task_queue=queue)
                for _ in range(16)
            ]
            await asyncio.gather(*(handle.signal(Steps.note, "before") for handle in handles))
            victim.kill9()
            await asyncio.gather(*(handle.signal(Steps.note, "after") for handle in handles))
            for handle in handles:
                assert await handle.query(Steps.notes) == ["before", "after"]
                await handle.signal(Steps.finish)
            results = asyncio.gather(*(handle.result() for handle in handles))
            assert await asyncio.wait_for(results, 60) == [STEPS] * len(handles)
        kept = await fill(others[0], 400) + await let_go(others)
        await asyncio.to_thread(cluster.start)
        await asyncio.to_thread(cluster.await_settled, dict.fromkeys([1, 2, 3], cluster.shards))
        assert times(victim, "copied the data") > 0

        cluster.stop()
        await asyncio.to_thread(cluster.start)
        client = await connect(victim)
        listed = {found.id: found.status.name async for found in client.list_workflows()}
        ended = {handle.id: "COMPLETED" for handle in handles}
        assert listed == dict.fromkeys(kept, "RUNNING") | ended
        compared = json.loads(await asyncio.to_thread(run, cluster, "verify", "--json"))
        assert {tuple(shard["same"]) for shard in compared} == {(1, 2, 3)}, compared
        for node in cluster.nodes:
            assert any(said.startswith("the data is in sled") for said in node.messages())
            assert not (node.data / "store" / "rows.db").exists()
