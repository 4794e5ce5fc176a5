"""A limit keeps the newest run of each key while a leader is killed and shards split."""

from __future__ import annotations

import asyncio
import pathlib

import pytest
from debounced import Debounced
from temporalio.client import Client, WorkflowHandle

from cluster_commands import works
from nodes import cluster as make

pytestmark = pytest.mark.everspan

KEYS = [f"customer-{n}" for n in range(12)]


async def test_only_the_newest_runs_after_a_kill_and_a_split(tmp_path: pathlib.Path) -> None:
    with make(tmp_path) as cluster:
        victim = cluster.leader_of_most()
        survivor = cluster.others(victim)[0]
        app = Debounced(survivor, await Client.connect(survivor.address))
        await app.limit()
        rounds: list[list[WorkflowHandle]] = []

        async def start_round() -> None:
            starts = (app.delay(f"{key}/{len(rounds)}", key) for key in KEYS)
            rounds.append(await asyncio.gather(*starts))

        await start_round()
        await start_round()
        victim.kill9()
        await start_round()
        await asyncio.to_thread(cluster.start)
        await asyncio.gather(asyncio.to_thread(works, survivor.address, "split"), start_round())
        await start_round()
        for replaced in rounds[:-1]:
            successors = await asyncio.gather(*map(app.successor, replaced))
            assert [name.partition("/")[0] for name in successors] == KEYS
        await app.has_keys(len(KEYS))
        async with app.worker():
            await asyncio.gather(*map(app.finish, rounds[-1]))
        await app.has_keys(0)
