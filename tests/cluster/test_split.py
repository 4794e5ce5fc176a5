"""Shards that split and merge while they serve."""

from __future__ import annotations

import asyncio
import itertools
import json
import os
import pathlib
import uuid

import pytest
from temporalio.client import Client
from temporalio.worker import Worker

from nodes import Cluster
from nodes import cluster as make
from starts import Load
from support.cluster.admin import run
from support.cluster.failing_syncs import preloaded
from support.cluster.log_truncation import times
from support.cluster.signal_workflow import Talk
from support.newer_api import Api
from support.polling import PATIENCE, until
from support.timing import sized

pytestmark = pytest.mark.everspan

SLOTS = 16_384
PAIRS = sized(6, 20)


def holders(cluster: Cluster) -> dict[int, tuple[int, int]]:
    """First slot and number of slots, by shard."""
    shards = cluster.look()["shards"]
    return {s["id"]: (s["first_slot"], s["slots"]) for s in shards if s["slots"]}


@pytest.mark.alone
async def test_shards_split_and_merge_under_load(tmp_path: pathlib.Path) -> None:
    """`split` doubles the shards, `merge` undoes that; no start fails or waits for long, lists are
    complete all the while, and what was begun before ends as it should."""
    with make(tmp_path) as cluster:
        clients = [await Client.connect(node.address) for node in cluster.nodes]
        load = Load(clients)
        query = f"TaskQueue = '{load.queue}'"
        wrong: list[str] = []

        async def look() -> None:
            while True:
                before = len(load.started)
                count = (await clients[1].count_workflows(query)).count
                after = len(load.started) + 4
                if not before <= count <= after:
                    wrong.append(f"{count} are listed, of {before} to {after}")
                await asyncio.sleep(sized(0.03, 0))

        async with load.running():
            looking = asyncio.create_task(look())
            await asyncio.to_thread(until, lambda: len(load.started) > 100, "no load")
            dry_run = await asyncio.to_thread(run, cluster, "split", "--dry-run", "--json")
            estimate = json.loads(dry_run)
            assert 40 < estimate["moved_runs"] <= len(load.started), estimate
            assert len(holders(cluster)) == 4
            said = await asyncio.to_thread(run, cluster, "split")
            assert said.startswith("estimate: the split moves about "), said
            assert "8 shards have slots" in said
            assert sorted(holders(cluster).values()) == [(n * 2048, 2048) for n in range(8)]
            said = await asyncio.to_thread(run, cluster, "verify")
            assert said.count("the same on 1,2,3\n") == 8, said
            said = await asyncio.to_thread(run, cluster, "split", "--shard", "1")
            assert len(holders(cluster)) == 9
            # A node that was away learns where things are.
            await asyncio.to_thread(cluster.nodes[2].stop)
            cluster.nodes[2].spawn()
            await asyncio.to_thread(cluster.nodes[2].await_serving)
            said = await asyncio.to_thread(run, cluster, "merge", "--shard", "9")
            said = await asyncio.to_thread(run, cluster, "merge")
            assert "4 shards have slots" in said
            looking.cancel()
        found = holders(cluster)
        assert sum(count for _, count in found.values()) == SLOTS
        assert not wrong, wrong[:5]
        assert load.slowest < 3
        assert len(load.started) > sized(110, 300)
        # All of them are gone at once, and come back.
        for node in cluster.nodes:
            node.kill9()
        cluster.shards = 9
        cluster.start()
        client = await Client.connect(cluster.nodes[0].address)
        assert (await client.count_workflows(query)).count == len(load.started)
        await load.finish(client)
        said = await asyncio.to_thread(run, cluster, "verify", "--json")
        compared = json.loads(said)
        assert [shard["same"] for shard in compared] == [[1, 2, 3]] * 9
        # Each workflow has several rows.
        assert sum(shard["rows"] for shard in compared) > 5 * len(load.started)
        assert holders(cluster) == found


async def test_workflows_talk_while_slots_go_back_and_forth(tmp_path: pathlib.Path) -> None:
    """What one workflow says to another arrives once and in order, and holds up no merge, though
    what a shard says to its own slots goes by way of the one that had them at first."""
    with make(tmp_path) as cluster:
        client = await Client.connect(cluster.nodes[0].address)
        names = [[f"{uuid.uuid4()}-{side}" for side in "ab"] for _ in range(PAIRS)]
        async with Worker(client, task_queue="talk", workflows=[Talk]):
            pairs = [
                [
                    await client.start_workflow(Talk.run, peer, id=own, task_queue="talk")
                    for own, peer in ((a, b), (b, a))
                ]
                for a, b in names
            ]
            for first, _ in pairs:
                await first.signal(Talk.say, 1)
            for _ in range(sized(2, 3)):
                await asyncio.to_thread(run, cluster, "split")
                said = await asyncio.to_thread(run, cluster, "merge")
                assert "4 shards have slots" in said
            for handle in itertools.chain(*pairs):
                await handle.signal(Talk.end)
            heard = [[await handle.result() for handle in pair] for pair in pairs]
        assert all(abs(first - second) == 1 for first, second in heard), heard
        assert min(map(min, heard)) > 10, heard


async def test_lists_and_counts_succeed_while_full_shards_split(tmp_path: pathlib.Path) -> None:
    # Slow syncs make the smaller split last for many reads, however fast the machine is.
    slow = tmp_path / "slow"
    with make(tmp_path, environment=sized(preloaded(tmp_path, "SLOW_SYNCS", slow), {})) as cluster:
        client, total = await Client.connect(cluster.nodes[0].address), sized(4_000, 20_000)
        for first in range(0, total, 100):
            await asyncio.gather(
                *(
                    client.start_workflow("Order", os.urandom(4_000), id=str(n), task_queue="q")
                    for n in range(first, first + 100)
                )
            )
        # Unlike the SDK, this client does not retry.
        api = Api(cluster.nodes[1].address)
        slow.touch()
        # The command returns when all runs have moved, so the larger split gets more time.
        patience = sized(PATIENCE, 10 * PATIENCE)
        split = asyncio.create_task(asyncio.to_thread(cluster.command, "split", patience=patience))

        def read() -> None:
            assert api.call("CountWorkflowExecutions", query="WorkflowId != 'x'").count == total
            page = api.call("ListWorkflowExecutions", page_size=20).executions
            assert len({run.execution.run_id for run in page}) == 20

        def transfers() -> int:
            return sum(times(node, "moving hash slots to another shard") for node in cluster.nodes)

        progress = set()
        while not split.done():
            await asyncio.to_thread(read)
            progress.add(transfers())
            await asyncio.wait([split], timeout=0.1)
        done = split.result()
        assert done.returncode == 0 and "8 shards have slots" in done.stdout, done
        # Near the end, few shards still move slots, and a read succeeds even without a pause.
        early = progress & set(range(1, transfers() * 3 // 4))
        assert len(early) >= 3, f"the reads waited for the end of the split: {sorted(progress)}"


async def test_what_cannot_split_is_refused(tmp_path: pathlib.Path) -> None:
    """The admin service says why."""
    with make(tmp_path) as cluster:
        done = cluster.command("verify", "--shard", "77")
        assert done.returncode == 1 and "there is no shard 77" in done.stderr
        for command in ("split", "merge"):
            done = cluster.command(command, "--shard", "77")
            assert (
                done.returncode == 1 and "there is no shard 77 that owns hash slots" in done.stderr
            )
        for shard in ("4", "3", "2"):
            run(cluster, "merge", "--shard", shard)
        assert list(holders(cluster).values()) == [(0, SLOTS)]
        done = cluster.command("merge")
        assert done.returncode == 1 and "only one shard owns hash slots" in done.stderr
        # A shard that gave all is the first to get some again.
        run(cluster, "split")
        assert sorted(holders(cluster)) == [1, 2]
        assert "8192-16383" in cluster.command("shards").stdout
